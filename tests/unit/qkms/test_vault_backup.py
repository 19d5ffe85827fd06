"""Reading Vault's backups. tests/integration/test_vault_migration.py has those of a real server."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.vault_backups import encode, make_backup, make_content, secret, text
from qkms.errors import InvalidInput
from qkms.v1 import key_pb2 as pb
from qkms.vault_backup import decode_backup, encode_backup, explain_incompatibility, find_backup


def test_archived_versions_follow_a_trim():
    bundle = decode_backup(make_backup(latest=6, first=3, min_decryption_version=5))
    assert [(each.version, each.material) for each in bundle.versions] == [(n, secret(n)) for n in (3, 4, 5, 6)]
    assert bundle.versions[0].create_time.ToJsonString() == "2020-02-03T03:05:06.123456789Z"
    assert decode_backup(encode_backup(bundle)) == bundle


@pytest.mark.parametrize(
    "form",
    [
        "{}",
        "{}\r\n",
        "Key   Value\n---   -----\nbackup    {}\n",
        "data:\n  backup: {}\n",
        '{{"data":{{"backup":"{}"}}}}',
    ],
)
def test_backup_is_found_in_each_output(form):
    assert decode_backup(find_backup(form.format(make_backup()))).key_id == "orders"


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        ({"derived": True, "kdf": 0}, "hmac-sha256-counter"),
        ({"derived": True, "kdf": 1, "convergent_encryption": True, "convergent_version": 2}, "old scheme"),
        ({"version_template": "v{{version}}-"}, "version_template"),
        ({"soft_deleted": True}, "soft-deleted"),
        ({"type": 12}, "key type"),
        ({"type": 11}, "key type"),  # OpenBao's XChaCha20
        ({"type": 10}, "key type"),  # Vault's managed key
        ({"type": 2}, "invalid key"),
        ({"latest_version": 3}, "lacks some versions"),
        ({"keys": {"2": {"public_key": "..."}}}, "no private key for version 2"),
        ({"min_encryption_version": -1}, "damaged"),
    ],
)
def test_unsupported_backup_is_refused(policy, reason):
    with pytest.raises(InvalidInput, match=reason) as refused:
        decode_backup(make_backup(**policy))
    assert text(secret(1)) not in str(refused.value)


@pytest.mark.parametrize("number", [10, 11])
def test_hmac_type_of_vault_and_openbao(number):
    assert decode_backup(make_backup(type=number, key_size=32)).algorithm == pb.HMAC_SHA256


@pytest.mark.parametrize("change", [{"format": pb.VERSION_FORMAT_NATIVE}, {"version": 9}])
def test_incompatible_backup_has_no_policy_that_vault_reads(change):
    bundle = decode_backup(make_backup())
    bundle.versions[-1].MergeFrom(pb.BundledVersion(**change))
    assert explain_incompatibility(bundle)
    assert decode_backup(encode_backup(bundle)) == bundle


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["Primes", "D", "1"]), inner),
    max_leaves=4,
)
OF_ENTRIES = ("key", "hmac_key", "time", "creation_time", "ec_d", "rsa_key", "certificate_chain")


@given(st.sampled_from([*make_content()["policy"], "auto_rotate_period", *OF_ENTRIES]), VALUES, st.integers(0, 3))
def test_any_value_is_read_or_refused(name, value, kind):
    content = json.loads(json.dumps(make_content(type=kind)))
    (content["policy"]["keys"]["1"] if name in OF_ENTRIES else content["policy"])[name] = value
    try:
        assert decode_backup(encode(content)).versions
    except InvalidInput as error:
        assert text(secret(1)) not in str(error)  # noqa: PT017
