"""The calls that requests of Vault's API amount to."""

import pytest
from qkms_node.frontends.vault.macs import Macs

from qkms.v1 import crypto_pb2, key_pb2
from qkms_node.errors import QkmsError
from qkms_node.frontends.vault import fields, hashes
from qkms_node.frontends.vault.encryption import Encryption
from qkms_node.frontends.vault.keys import Keys
from qkms_node.frontends.vault.signing import Signing


class Calls:
    """Answers each method with the next of its answers, and repeats the last; notes all requests."""

    def __init__(self, **answers):
        self._answers = answers
        self.made = []

    async def call(self, principal, method, request):
        [answer] = await self.calls(principal, method, [request])
        if isinstance(answer, QkmsError):
            raise answer
        return answer

    change = call

    async def calls(self, principal, method, requests):
        self.made += requests
        known = self._answers[method.partition("/")[2]]
        return [known.pop(0) if len(known) > 1 else known[0] for _ in requests]


@pytest.mark.parametrize("value", [5400, "5400", "90m", "1.5h", "1h30m0s"])
def test_durations_are_read_as_in_vault(value):
    assert fields.duration({"increment": value}, "increment").total_seconds() == 5400


async def test_two_first_encryptions_at_once_both_succeed():
    calls = Calls(
        Encrypt=[QkmsError("KEY_NOT_FOUND", ""), crypto_pb2.EncryptResponse(ciphertext=b"x", version=1)],
        CreateKey=[QkmsError("KEY_EXISTS", "")],
    )
    made = await Encryption(calls).encrypt("alice", "letters", {"plaintext": ""})
    assert made.data["ciphertext"].startswith("vault:v1:")


async def test_macs_and_signatures_are_of_the_version_that_is_asked_for():
    body = {"input": "", "key_version": 1}
    for algorithm in (key_pb2.AES_256_GCM, key_pb2.HMAC_SHA256):
        calls = Calls(
            GetKey=[key_pb2.GetKeyResponse(key=key_pb2.Key(algorithm=algorithm))],
            DeriveKey=[crypto_pb2.DeriveKeyResponse(derived_key=bytes(32), version=1)],
            Mac=[crypto_pb2.MacResponse(mac=b"x", version=1)],
        )
        await Macs(calls).make("alice", "index", "", body)
        assert calls.made[-1].version == 1
    calls = Calls(Sign=[crypto_pb2.SignResponse(signature=b"x", version=1)])
    await Signing(calls).sign("alice", "releases", "", body)
    assert calls.made[-1].version == 1


async def test_a_key_is_shown_without_the_versions_that_no_longer_verify():
    key = key_pb2.Key(name="keys/releases", algorithm=key_pb2.ED25519, primary_version=2, min_decrypt_version=2)
    versions = [key_pb2.KeyVersion(version=number, state=key_pb2.ACTIVE) for number in (1, 2)]
    calls = Calls(
        GetKey=[key_pb2.GetKeyResponse(key=key)],
        ListVersions=[key_pb2.ListVersionsResponse(versions=versions)],
        GetPublicKey=[crypto_pb2.GetPublicKeyResponse(public_key=bytes(32), algorithm=key_pb2.ED25519)],
    )
    assert list((await Keys(calls).read("alice", "releases")).data["keys"]) == ["2"]
    [listing] = [request for request in calls.made if isinstance(request, key_pb2.ListVersionsRequest)]
    assert list(listing.states) == [key_pb2.ACTIVE, key_pb2.DEACTIVATED]


@pytest.mark.parametrize(("code", "status"), [("SEALED", 503), ("CIPHERTEXT_REJECTED", 400)])
async def test_clients_repeat_a_batch_that_failed_by_the_fault_of_the_node(code, status):
    calls = Calls(Decrypt=[QkmsError(code, "")])
    body = {"batch_input": [{"ciphertext": "vault:v1:AAAA"}] * 2}
    assert (await Encryption(calls).decrypt("alice", "letters", body)).status == status


async def test_random_bytes_are_drawn_by_calls_that_policy_and_audit_see():
    calls = Calls(RandomBytes=[crypto_pb2.RandomBytesResponse(data=bytes(65_536))])
    await hashes.random(calls, "alice", "", 0, {"bytes": 131_072, "format": None})
    assert [request.length for request in calls.made] == [65_536, 65_536]


async def test_settings_that_are_null_stay_as_they_are():
    key = key_pb2.Key(name="keys/letters", algorithm=key_pb2.AES_256_GCM)
    calls = Calls(GetKey=[key_pb2.GetKeyResponse(key=key)], ListVersions=[key_pb2.ListVersionsResponse()])
    settings = "min_decryption_version", "min_encryption_version", "deletion_allowed", "auto_rotate_period"
    await Keys(calls).configure("alice", "letters", dict.fromkeys(settings))
    assert not any(isinstance(request, key_pb2.UpdateKeyRequest) for request in calls.made)
