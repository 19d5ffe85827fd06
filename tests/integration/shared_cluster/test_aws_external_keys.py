"""Requests signed by botocore, as those of AWS KMS are, use keys of the cluster."""

import base64
import hashlib
import os
import ssl

import pytest

from protocols import signed_by_aws
from protocols.signed_by_aws import CALLER
from qkms_client import AuditChain
from qkms_dev.cluster.waits import NotYet, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

FIELDS = ("ciphertext", "ciphertextMetadata", "initializationVector", "authenticationTag")


def text(value):
    return base64.b64encode(value).decode()


@pytest.fixture
def ask(faces, healthy):
    """Sends a signed request; returns the status and the answer."""
    face = faces["xks"]
    trusted = ssl.create_default_context(cafile=face["ca"])

    def send(path, secret=face["secret_access_key"], node=0, **content):
        url = f"{face['addresses'][node]}{face['path']}/{path}"
        return signed_by_aws.ask(url, (face["access_key_id"], secret), trusted, **content)

    return send


@pytest.fixture
def key(healthy, new_key_id):
    key_id = new_key_id()
    healthy.payments.create_key(key_id)
    return key_id


def test_the_largest_data_key_is_decrypted_at_another_node_after_a_rotation(ask, healthy, key):
    plaintext, aad = os.urandom(4_300), os.urandom(8_192)
    around = {"encryptionAlgorithm": "AES_GCM", "additionalAuthenticatedData": text(aad)}
    status, made = ask(
        f"keys/{key}/encrypt", plaintext=text(plaintext), ciphertextDataIntegrityValueAlgorithm="SHA_256", **around
    )
    assert status == 200
    parts = {name: base64.b64decode(made[name]) for name in FIELDS}
    assert (len(parts["ciphertext"]), len(parts["ciphertextMetadata"])) == (len(plaintext), 20)
    order = ("ciphertextMetadata", "initializationVector", "ciphertext", "authenticationTag")
    digest = hashlib.sha256(aad + b"".join(parts[name] for name in order)).digest()
    assert made["ciphertextDataIntegrityValue"] == text(digest)
    healthy.payments.rotate_key(key)
    healthy.observer.wait_agreement()
    stored = {name: made[name] for name in FIELDS}
    assert ask(f"keys/{key}/decrypt", node=1, **stored, **around) == (200, {"plaintext": text(plaintext)})
    for name in FIELDS:
        spoilt = bytes((parts[name][0] ^ 1,)) + parts[name][1:]
        status, refused = ask(f"keys/{key}/decrypt", **{**stored, name: text(spoilt)}, **around)
        assert (status, refused["errorName"]) == (400, "InvalidCiphertextException"), name


def test_keys_and_nodes_are_described(ask, healthy, key):
    described = {"keySpec": "AES_256", "keyUsage": ["ENCRYPT", "DECRYPT"], "keyStatus": "ENABLED"}
    assert ask(f"keys/{key}/metadata") == (200, described)
    healthy.payments.disable_key(key)
    healthy.observer.wait_agreement()
    assert ask(f"keys/{key}/metadata")[1]["keyStatus"] == "DISABLED"
    status, refused = ask(f"keys/{key}/encrypt", plaintext="", encryptionAlgorithm="AES_GCM")
    assert (status, refused["errorName"]) == (400, "InvalidStateException")

    def all_active():
        status, health = ask("health")
        assert status == 200
        found = {one["id"]: one["healthStatus"] for one in health["ekmFleetDetails"]}
        if found != dict.fromkeys(healthy.nodes, "ACTIVE"):
            raise NotYet(str(found))

    wait_for("the node to be connected to all others", all_active, 10)


def test_bad_requests_get_the_errors_of_the_specification(ask, key):
    for path, content, expected in (
        ("keys/absent/metadata", {}, (404, "KeyNotFoundException")),
        ("nothing", {}, (404, "InvalidUriPathException")),
        (f"keys/{key}/sign", {}, (404, "InvalidUriPathException")),
        (f"keys/{key}/encrypt", {"encryptionAlgorithm": "AES_GCM"}, (400, "ValidationException")),
        (f"keys/{key}/encrypt", {"plaintext": "", "encryptionAlgorithm": "DES"}, (400, "ValidationException")),
        ("health", {"secret": "x" * 43}, (401, "AuthenticationFailedException")),
    ):
        status, refused = ask(path, **content)
        assert (status, refused["errorName"]) == expected


def test_the_request_id_of_cloudtrail_is_in_the_audit(ask, healthy, key):
    ask(f"keys/{key}/encrypt", plaintext="", encryptionAlgorithm="AES_GCM")
    records = healthy.operator.query_audit(AuditChain.CALLS, node=healthy.nodes[0])
    mine = [r for r in records if r.resource == f"keys/{key}" and r.method == "CryptoService/Encrypt"]
    assert [r.request_id for r in mine] == [CALLER["kmsRequestId"]]
