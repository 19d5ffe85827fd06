"""`transit/export` returns the key of the requested type or refuses, for every type of key."""

import hmac
import os
from base64 import b64decode, b64encode

import hvac
import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from hvac.exceptions import InvalidRequest

from qkms_client.errors import ActivationTooEarly, VersionNotValidated
from qkms_dev.cluster.waits import NotYet, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
KINDS = ENCRYPTION, SIGNING, HMAC, PUBLIC = "encryption-key", "signing-key", "hmac-key", "public-key"


@pytest.fixture
def vault(faces, healthy):
    return hvac.Client(faces["vault"]["address"], faces["vault"]["token"], verify=faces["vault"]["ca"])


def export(vault, kind, path):
    return vault.read(f"transit/export/{kind}/{path}")["data"]["keys"]


@pytest.mark.parametrize(
    ("algorithm", "served"),
    [
        ("AES_256_GCM", {ENCRYPTION, HMAC}),
        ("HMAC_SHA512", {HMAC}),
        ("ED25519", {SIGNING, HMAC, PUBLIC}),
        ("ECDSA_P256_SHA256", {SIGNING, HMAC, PUBLIC}),
        ("RSA_3072_PSS_SHA256", {ENCRYPTION, SIGNING, HMAC, PUBLIC}),
        ("ML_DSA_65", {SIGNING, HMAC, PUBLIC}),
        ("ML_KEM_768", {ENCRYPTION, HMAC, PUBLIC}),
    ],
)
def test_only_matching_export_types_are_served(vault, healthy, new_key_id, algorithm, served):
    key = new_key_id()
    healthy.payments.create_key(key, algorithm=algorithm, exportable=True)
    for kind in set(KINDS) - served:
        with pytest.raises(InvalidRequest, match=f"has no {kind}"):
            export(vault, kind, key)
    exported = {kind: export(vault, kind, key)["1"] for kind in served}
    if SIGNING in served:
        load_pem_private_key(exported[SIGNING].encode(), None)


@pytest.mark.parametrize("key_type", ["aes256-gcm96", "hmac"])
def test_hmac_key_reproduces_the_hmacs_of_every_version(vault, new_key_id, key_type):
    key = new_key_id()
    transit = vault.secrets.transit
    macs = {}
    vault.write_data(f"transit/keys/{key}", data={"type": key_type, "exportable": True})
    for _ in range(2):
        _, version, mac = transit.generate_hmac(key, b64encode(b"row").decode())["data"]["hmac"].split(":")
        macs[version] = b64decode(mac)
        transit.rotate_key(key)
    every = export(vault, HMAC, key)
    for version, mac in macs.items():
        assert hmac.digest(b64decode(every[version[1:]]), b"row", "sha256") == mac
    assert export(vault, HMAC, f"{key}/v2") == export(vault, HMAC, f"{key}/2") == {"2": every["2"]}
    transit.update_key_configuration(key, min_decryption_version=2)
    for version in (0, 1):
        with pytest.raises(InvalidRequest):
            export(vault, HMAC, f"{key}/{version}")


def test_hmac_key_needs_an_exportable_key(vault, new_key_id):
    key = new_key_id()
    vault.secrets.transit.create_key(key)
    with pytest.raises(InvalidRequest, match="exportable"):
        export(vault, HMAC, key)


def test_imported_hmac_key_of_any_length_is_base64(vault, healthy, new_key_id):
    key = new_key_id()
    secret = os.urandom(48)
    client = healthy.payments
    client.create_key(key, algorithm="HMAC_SHA256", exportable=True, skip_initial_version=True)
    client.import_version(key, secret)

    def activate():
        try:
            client.validate_version(key, 1)
            client.activate_version(key, 1)
        except (ActivationTooEarly, VersionNotValidated) as error:
            raise NotYet(str(error)) from None

    wait_for("the imported version to be active", activate, 60)
    assert export(vault, HMAC, key) == {"1": b64encode(secret).decode()}
