"""Which requests of AWS KMS are valid, which keys serve them, and what the audit keeps of them."""

import pytest

from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.signed_by_aws import CALLER
from qkms_client import AuditChain
from qkms_client import Rule as PolicyRule
from qkms_node.audit.refusals import ONE_BY_ONE
from qkms_node.config.sections import Rule
from qkms_node.frontends.listener import Listener
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger.keys.records import VersionRecord

pytestmark = [pytest.mark.node, pytest.mark.slow]

ENCRYPT = {"encryptionAlgorithm": "AES_GCM", "plaintext": "aGk="}
RELEASED = {
    "ciphertext": "A+U=",
    "ciphertextMetadata": "AQAAAAFzc3Nzc3Nzc3Nzc3Nzc3M=",
    "initializationVector": "bm5ubm5ubm5ubm5u",
    "authenticationTag": "EcD5VOZLdAQP6Ef/7yzatA==",
    "additionalAuthenticatedData": "YWFk",
}
"""Encrypted by 0.1.0 under version 1 of the key `released`, with the bytes 0 to 31 as material."""


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        await started.admin.create_key("archive")
        yield started


def read_error(response):
    return response.status_code, response.json().get("errorName")


async def read_status(node, key="archive"):
    """The key's status, after checking that Encrypt agrees with it."""
    status = (await node.xks(f"keys/{key}/metadata")).json()["keyStatus"]
    assert (await node.xks(f"keys/{key}/encrypt", **ENCRYPT)).is_success == (status == "ENABLED")
    return status


async def query(node, **filters):
    return [record async for record in node.admin.query_audit(AuditChain.CALLS, **filters)]


async def test_each_method_requires_its_metadata_and_no_more(node):
    made = (await node.xks("keys/archive/encrypt", **ENCRYPT)).json() | {"encryptionAlgorithm": "AES_GCM"}
    for path, body, required in (
        ("health", {}, {"kmsOperation", "kmsRequestId"}),
        ("keys/archive/metadata", {}, CALLER.keys() - {"kmsKeyArn"}),
        ("keys/archive/encrypt", ENCRYPT, CALLER.keys()),
        ("keys/archive/decrypt", made, CALLER.keys()),
    ):
        least = {name: CALLER[name] for name in required}
        future = least | {"kmsOperation": "BulkEncrypt", "tags": {"team": "a"}}
        for valid in (least, future):
            assert (await node.xks(path, **body, requestMetadata=valid)).status_code == 200
        lacking = ({name: least[name] for name in required - {missing}} for missing in required)
        for invalid in (None, [], {}, least | {"kmsRequestId": 1}, *lacking):
            response = await node.xks(path, **body, requestMetadata=invalid)
            assert read_error(response) == (400, "ValidationException"), (path, invalid)


async def test_invalid_fields_are_refused(node):
    for changed, expected in (
        *(({"plaintext": value}, 400) for value in (None, 0, False, [], "aGk", "a?==")),
        ({"additionalAuthenticatedData": 0}, 400),
        ({"ciphertextDataIntegrityValueAlgorithm": "SHA_512"}, 400),
        ({"plaintext": "AAAA" * 21_846}, 501),
        ({"additionalAuthenticatedData": "AAAA" * 10_923}, 501),
    ):
        assert (await node.xks("keys/archive/encrypt", **ENCRYPT | changed)).status_code == expected, changed
    version_0 = RELEASED | {"ciphertextMetadata": "AQ" + "A" * 25 + "=", "encryptionAlgorithm": "AES_GCM"}
    assert read_error(await node.xks("keys/archive/decrypt", **version_0)) == (400, "InvalidCiphertextException")


async def test_a_ciphertext_of_the_release_decrypts(node):
    await node.admin.create_key("released", skip_initial_version=True)
    assert await read_status(node, "released") == "DISABLED"
    imported = await node.admin.import_version("released", bytes(range(32)))
    await node.admin.validate_version(imported)
    await node.admin.activate_version(imported)
    response = await node.xks("keys/released/decrypt", **RELEASED, encryptionAlgorithm="AES_GCM")
    assert response.json() == {"plaintext": "aGk="}


async def test_a_key_is_disabled_whenever_it_cannot_encrypt(node):
    kms = node.admin
    for spoil, mend in (
        (kms.disable_key("archive"), kms.enable_key("archive")),
        (kms.disable_version("archive", 1), kms.enable_version("archive", 1)),
        (kms.update_key("archive", required_context=["tenant"]), kms.update_key("archive", required_context=[])),
        (kms.compromise_version("archive", 1, reason="a copy was found"), kms.rotate_key("archive")),
    ):
        await spoil
        assert await read_status(node) == "DISABLED"
        await mend
        assert await read_status(node) == "ENABLED"


@pytest.mark.parametrize("algorithm", ["AES_128_GCM", "CHACHA20_POLY1305", "HMAC_SHA256"])
async def test_other_algorithms_are_refused(node, algorithm):
    await node.admin.create_key("other", algorithm=algorithm)
    for method in ("metadata", "encrypt", "decrypt"):
        response = await node.xks(f"keys/other/{method}", **ENCRYPT, **RELEASED)
        assert read_error(response) == (400, "InvalidKeyUsageException"), method


async def test_a_convergent_key_is_refused(node):
    created = await node.vault("transit/keys/equal", derived=True, convergent_encryption=True)
    assert created.is_success
    for method in ("metadata", "encrypt"):
        assert "is convergent" in (await node.xks(f"keys/equal/{method}", **ENCRYPT)).json()["errorMessage"]


async def test_a_version_from_vault_serves_nothing_until_the_key_is_rotated(node, monkeypatch):
    made = (await node.xks("keys/archive/encrypt", **ENCRYPT)).json()
    origin = property(lambda version: Origin(Format.VAULT) if version.version == 1 else None)
    monkeypatch.setattr(VersionRecord, "origin", origin)
    assert await read_status(node) == "DISABLED"
    await node.admin.rotate_key("archive")
    assert await read_status(node) == "ENABLED"
    response = await node.xks("keys/archive/decrypt", **made, encryptionAlgorithm="AES_GCM")
    assert read_error(response) == (400, "InvalidCiphertextException")


async def test_ids_may_have_capitals_but_no_mount(node):
    for key in ("A" * 128, "team:archive"):
        await node.admin.create_key(key)
    assert await read_status(node, "A" * 128) == "ENABLED"
    assert len(await query(node, resource="A" * 128)) >= 2
    for key in ("team%3Aarchive", "A" * 129):
        assert not (await node.xks(f"keys/{key}/encrypt", **ENCRYPT)).is_success
    assert "1 to 128" in (await node.xks(f"keys/{'A' * 129}/metadata")).text


async def test_a_key_outside_the_policy_looks_like_a_missing_one(tmp_path):
    only_reads = Rule(principals=(BOB.uri,), actions=("keys.get",), keys=("archive",))
    async with frontend_node(
        tmp_path, (Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)), only_reads)
    ) as node:
        for key in ("archive", "other"):
            await node.admin.create_key(key)
        assert read_error(await node.xks("keys/archive/encrypt", **ENCRYPT)) == (403, "AccessDeniedException")
        other, absent = [await node.xks(f"keys/{key}/encrypt", **ENCRYPT) for key in ("other", "absent")]
        assert read_error(other) == (404, "KeyNotFoundException")
        assert other.text.replace("other", "absent") == absent.text


async def test_an_unmet_condition_is_not_reported_as_a_missing_policy(tmp_path):
    async with frontend_node(tmp_path, (Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),)) as node:
        await node.admin.create_key("archive")
        await node.admin.create_policy("aws", [PolicyRule(("crypto.*",), ("archive",), context_keys=("tenant",))])
        await node.admin.create_role("aws", policies=["aws"], principals=[BOB.uri])
        refusal = (await node.xks("keys/archive/encrypt", **ENCRYPT)).json()["errorMessage"]
        assert f"or no rule allows {BOB.uri} to use it" in refusal


async def test_every_signed_call_is_audited_with_its_metadata(node):
    sent = CALLER | {"kmsRequestId": "not a/UUID é", "kmsViaService": "ebs", "sourceIdentity": "alice"}
    refusals = ["keys/absent/encrypt"] * (ONE_BY_ONE + 1)
    paths = ["health", "keys/archive/metadata", "keys/archive/decrypt", "keys/archive/sign", "nothing", *refusals]
    for path in paths:
        await node.xks(path, **ENCRYPT, requestMetadata=sent)
    await node.xks("health", requestMetadata=CALLER | {"awsPrincipalArn": "ec2.amazonaws.com"})
    for wanted in ({"request_id": sent["kmsRequestId"]}, {"metadata": "awsPrincipalArn=*:user/Alice"}):
        assert [record.metadata for record in await query(node, **wanted)] == [sent] * len(paths)


async def test_a_call_beyond_the_limit_of_connections_is_audited_with_its_metadata(node, monkeypatch):
    monkeypatch.setattr(Listener, "authenticate", lambda *_: False)
    assert read_error(await node.xks("keys/archive/encrypt", **ENCRYPT)) == (429, "ThrottlingException")
    assert [record.metadata for record in await query(node, code="RESOURCE_EXHAUSTED")] == [CALLER]


async def test_audited_metadata_is_bounded(node):
    extra = {"no name": "x", "nested": {"a": "b"}} | {f"field{number}": "x" * 3_000 for number in range(30)}
    arns = dict.fromkeys(("awsPrincipalArn", "kmsKeyArn"), "a" * 2_048)
    await node.xks("health", requestMetadata=extra | CALLER | {name: f"{arn}b" for name, arn in arns.items()})
    [record] = await query(node, method="xks/health")
    assert record.metadata == CALLER | arns | {f"field{number}": "x" * 256 for number in range(12)}
