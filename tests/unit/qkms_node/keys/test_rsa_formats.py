"""RSA keys in PKCS #1, and the parameters of OAEP."""

import secrets

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_der_private_key,
)

from qkms.errors import CiphertextRejected
from qkms_node.keys.algorithms import RSA_GENERAL
from qkms_node.keys.encodings import rsa_formats
from qkms_node.keys.errors import MaterialRejected, PlaintextTooLong
from qkms_node.keys.schemes.rsa import Oaep

SCHEME = RSA_GENERAL["RSA_2048"]
MATERIAL = SCHEME.draw(secrets.token_bytes)
PKCS8 = bytes(MATERIAL.reveal())
SPKI = SCHEME.public_key(MATERIAL)
KEY = load_der_private_key(PKCS8, None)
MODULUS = KEY.public_key().public_numbers().n


def test_conversions_agree_with_the_library():
    private = KEY.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    public = KEY.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1)
    assert rsa_formats.convert_private_to_pkcs1(PKCS8) == private
    assert rsa_formats.convert_private_to_pkcs8(private) == PKCS8
    assert rsa_formats.convert_public_to_pkcs1(SPKI) == public
    assert rsa_formats.read_public(public) == rsa_formats.read_public(SPKI) == (SPKI, 2048)
    assert rsa_formats.measure_private(PKCS8) == 2048


@pytest.mark.parametrize("key", [ec.generate_private_key(ec.SECP256R1()), rsa.generate_private_key(65537, 1024)])  # noqa: S505
def test_other_keys_are_rejected(key):
    private = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    for read, der in ((rsa_formats.measure_private, private), (rsa_formats.read_public, public)):
        for given in (der, der[:-1]):
            with pytest.raises(MaterialRejected):
                read(given)


@pytest.mark.parametrize(
    ("modulus", "exponent"),
    [(MODULUS, 3), (MODULUS, 65538), (MODULUS, 2**64 + 1), (MODULUS + 1, 65537), (-MODULUS, 65537)],
    ids=range(5),
)
def test_weak_public_keys_are_rejected(modulus, exponent):
    with pytest.raises(MaterialRejected):
        rsa_formats.build_public(modulus, exponent)


def test_oaep_uses_its_hashes_and_label():
    oaep = Oaep("sha2-384", "sha1", b"label")
    theirs = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA384(), b"label")  # noqa: S303
    ciphertext = SCHEME.encrypt(SPKI, bytes(158), oaep)
    assert KEY.decrypt(ciphertext, theirs) == SCHEME.decrypt(MATERIAL, ciphertext, oaep) == bytes(158)
    with pytest.raises(CiphertextRejected):
        SCHEME.decrypt(MATERIAL, ciphertext, Oaep("sha2-384", "sha1"))
    with pytest.raises(PlaintextTooLong):
        SCHEME.encrypt(SPKI, bytes(159), oaep)
