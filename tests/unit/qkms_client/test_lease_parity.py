"""A leased key and the cluster accept the same inputs, and refuse the others with the same errors."""

import secrets
from dataclasses import replace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from qkms.crypto.ciphertext import RANDOM_BYTES
from qkms.crypto.limits import MAX_CIPHERTEXT_BYTES, MAX_CONTEXT_BYTES, MAX_CONTEXT_PAIRS, MAX_DATA_BYTES
from qkms_client import Algorithm, batch
from qkms_client import errors as e
from qkms_client.codec.validation import MAX_REQUEST_BYTES
from qkms_client.testing import MemoryServer
from qkms_client.transport.calls import call
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.node, pytest.mark.slow]

KEYS = st.sampled_from(["cards", "tenants", "unleased"])
DATA = st.sampled_from([0, 1, 9, MAX_DATA_BYTES, MAX_DATA_BYTES + 1]).map(bytes)
TEXTS = st.sampled_from(
    ["", "a", "tenant", "x" * MAX_CONTEXT_BYTES, "y" * (MAX_CONTEXT_BYTES + 1), "é" * 128, "é" * 129]
)
CONTEXTS = st.one_of(
    st.sampled_from([None, {"tenant": "acme"}]),
    st.dictionaries(TEXTS, TEXTS, max_size=3),
    st.sampled_from([MAX_CONTEXT_PAIRS, MAX_CONTEXT_PAIRS + 1]).map(lambda n: {str(i): "" for i in range(n)}),
)
DAMAGES = {
    "none": lambda data: data,
    "empty": lambda data: b"",
    "truncated": lambda data: data[:76],
    "format": lambda data: b"\x02" + data[1:],
    "version 0": lambda data: data[:1] + bytes(4) + data[5:],
    "unknown version": lambda data: data[:1] + b"\xff" * 4 + data[5:],
    "tag": lambda data: data[:-1] + bytes([data[-1] ^ 1]),
    "longest": lambda data: data.ljust(MAX_CIPHERTEXT_BYTES, b"x"),
    "too long": lambda data: data.ljust(MAX_CIPHERTEXT_BYTES + 1, b"x"),
    "beyond a request": lambda data: data.ljust(MAX_REQUEST_BYTES + 1, b"x"),
}
ACME = {"tenant": "acme"}


@pytest.fixture(scope="module")
def kms():
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as client:
        client.create_key("cards", allow_leases=True)
        client.create_key("tenants", allow_leases=True, required_context=["tenant"])
        client.create_key("unleased")
        yield client


def outcome(function, *args, **options):
    """The plaintext or version of a result, or all that a caller can tell from the error."""
    try:
        result = function(*args, **options)
    except e.QkmsError as error:
        return type(error), error.message, error.fields, error.metadata.get("limit")
    return getattr(result, "plaintext", result.version)


@settings(deadline=None)
@given(KEYS, DATA, CONTEXTS, DATA)
@example("cards", b"x", None, bytes(70_000))
@example("cards", b"x", {"a": "x" * MAX_REQUEST_BYTES}, b"")
@example("tenants", b"x", None, b"")
def test_encrypt(kms, key, plaintext, context, aad):
    leased = kms.leased_key(key)
    options = {"context": context, "aad": aad}
    expected = outcome(kms.encrypt, key, plaintext, **options)
    assert outcome(leased.encrypt, plaintext, **options) == expected
    if expected == 1:
        assert kms.decrypt(key, leased.encrypt(plaintext, **options), **options).plaintext == plaintext


@pytest.mark.parametrize("damage", DAMAGES)
@settings(deadline=None, max_examples=25)
@given(key=KEYS, context=CONTEXTS, aad=DATA)
@example(key="cards", context=ACME, aad=b"")
def test_decrypt(kms, damage, key, context, aad):
    data = DAMAGES[damage](kms.encrypt(key, b"4111", context=ACME).ciphertext)
    expected = outcome(kms.decrypt, key, data, context=context, aad=aad)
    assert outcome(kms.leased_key(key).decrypt, data, context=context, aad=aad) == expected


@pytest.mark.parametrize("sizes", [(MAX_DATA_BYTES + 1, 0), (0, MAX_DATA_BYTES + 1)], ids=["plaintext", "aad"])
def test_the_node_itself_refuses_the_same(kms, monkeypatch, sizes):
    monkeypatch.setattr(call, "check_size", lambda _: None)
    plaintext, aad = map(bytes, sizes)
    expected = outcome(kms.encrypt, "cards", plaintext, aad=aad)
    assert outcome(kms.leased_key("cards").encrypt, plaintext, aad=aad) == expected != 1


def test_a_result_with_another_version_than_its_header_goes_to_the_cluster(kms):
    kms.create_key("rsa", algorithm=Algorithm.RSA_3072_OAEP_SHA256)
    rsa, cards = kms.leased_key("rsa"), kms.leased_key("cards")
    assert rsa.decrypt(rsa.encrypt(b"x")).plaintext == b"x"
    wrong = replace(cards.encrypt(b"x"), version=2)
    assert outcome(cards.decrypt, wrong) == outcome(kms.decrypt, "cards", wrong) != b"x"


def test_ciphertexts_of_earlier_leases_with_oversized_aad_stay_readable(kms):
    kms.create_key("old", allow_leases=True)
    old = kms.leased_key("old")
    old.encrypt(b"")
    cipher = kms._leases.use("keys/old", (), 0, 0.0).cipher
    fits, beyond = bytes(500_000), bytes(MAX_REQUEST_BYTES)
    first, second = (cipher.encrypt(1, b"4111", aad, secrets.token_bytes(RANDOM_BYTES)) for aad in (fits, beyond))
    assert old.decrypt(first, aad=fits).plaintext == old.decrypt(second, aad=beyond).plaintext == b"4111"
    assert [each.plaintext for each in kms.batch([batch.decrypt("old", first, aad=fits)] * 2)] == [b"4111"] * 2
    kms.rotate_key("old")
    rewrapped = kms.rewrap("old", first, aad=fits)
    assert (rewrapped.version, kms.decrypt("old", rewrapped.ciphertext, aad=fits).plaintext) == (2, b"4111")
    with pytest.raises(e.InvalidField, match=f"the limit is {MAX_REQUEST_BYTES}"):
        kms.decrypt("old", second, aad=beyond)
