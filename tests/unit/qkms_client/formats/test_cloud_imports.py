"""Material for clouds, unwrapped as their HSMs do it: by openssl, which shares no code with the wrapping."""

import json
import subprocess

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from qkms.base64_text import decode_url_safe
from qkms.crypto.wrapping import Method
from qkms_client.errors import InvalidField
from qkms_client.formats.cloud_imports import Cloud, list_methods, wrap_for

KID = "https://example.vault.azure.net/keys/kek/1"
SYMMETRIC = bytes(range(32))
PRIVATE = ec.generate_private_key(ec.SECP256R1()).private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


@pytest.fixture(scope="module")
def kek(tmp_path_factory):
    """A key pair of a cloud: the files of the private and of the public key."""
    folder = tmp_path_factory.mktemp("kek")
    key = rsa.generate_private_key(65537, 2048)
    private = folder / "private.pem"
    public = folder / "public.pem"
    private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return private, public


def unwrapped(kek, wrapped, digest):
    private = kek[0]
    size = 256
    options = []
    for name, value in (("padding_mode", "oaep"), ("oaep_md", digest), ("mgf1_md", digest)):
        options += ["-pkeyopt", f"rsa_{name}:{value}"]
    first = subprocess.run(
        ["openssl", "pkeyutl", "-decrypt", "-inkey", str(private), *options],
        input=wrapped[:size],
        capture_output=True,
        check=True,
    ).stdout
    if len(wrapped) == size:
        return first
    unwrapping = ["openssl", "enc", "-d", "-id-aes256-wrap-pad", "-iv", "A65959A6", "-K", first.hex()]
    return subprocess.run(unwrapping, input=wrapped[size:], capture_output=True, check=True).stdout


@pytest.mark.parametrize("material", [SYMMETRIC, PRIVATE], ids=["symmetric", "private"])
@pytest.mark.parametrize("cloud", Cloud)
def test_openssl_unwraps_what_a_cloud_gets(kek, cloud, material):
    wrapped = wrap_for(cloud, kek[1].read_bytes(), material, KID)
    if cloud is Cloud.AZURE:
        blob = json.loads(wrapped)
        assert (blob["schema_version"], blob["header"]["kid"]) == ("1.0.0", KID)
        wrapped = decode_url_safe(blob["ciphertext"])
    assert unwrapped(kek, wrapped, "sha1" if cloud is Cloud.AZURE else "sha256") == material


def test_what_cannot_work_is_refused(kek):
    with pytest.raises(InvalidField, match="identifier"):
        wrap_for(Cloud.AZURE, kek[1].read_bytes(), SYMMETRIC)
    with pytest.raises(InvalidField, match="public key"):
        wrap_for(Cloud.AWS, b"?", SYMMETRIC)


def test_direct_wrapping_is_offered_only_for_material_that_fits(kek):
    public = kek[1].read_bytes()
    both = (Method.RSA_OAEP_SHA256_AES_KWP, Method.RSA_OAEP_SHA256)
    assert list_methods(Cloud.GCP, public, bytes(190)) == both
    assert unwrapped(kek, wrap_for(Cloud.GCP, public, bytes(190), method=both[1]), "sha256") == bytes(190)
    assert list_methods(Cloud.GCP, public, bytes(191)) == both[:1]
    with pytest.raises(InvalidField, match="does not accept"):
        wrap_for(Cloud.GCP, public, bytes(191), method=both[1])
