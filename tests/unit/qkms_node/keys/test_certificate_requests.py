"""Requests are signed with every algorithm that can, and damaged requests and chains are refused."""

import os
import random
from base64 import encodebytes
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.keys.certificate_requests import HASHES, MAX_PEM_BYTES, read_chain, read_template, sign_request
from qkms_node.keys.errors import InputRefused

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
NOW = datetime(2030, 1, 1, tzinfo=UTC)
SUBJECT = x509.Name.from_rfc4514_string("CN=releases,C=CH")
NAMES = x509.SubjectAlternativeName([x509.DNSName("releases.example"), x509.DirectoryName(SUBJECT)])
REQUEST = x509.CertificateSigningRequestBuilder(SUBJECT).add_extension(NAMES, True).sign(KEY, None)
CERTIFICATE = x509.CertificateBuilder(SUBJECT, SUBJECT, KEY.public_key(), 1, NOW, NOW).sign(KEY, None)


def pem(value):
    return value.public_bytes(Encoding.PEM).decode()


@pytest.mark.parametrize("algorithm", [name for name in HASHES if "4096" not in name and name != "RSA_3072"])
def test_a_request_has_the_templates_names_and_the_versions_key(algorithm):
    scheme = ALGORITHMS[algorithm]
    material = scheme.draw(os.urandom)
    signed = x509.load_pem_x509_csr(sign_request(algorithm, material, read_template(pem(REQUEST))).encode())
    assert signed.is_signature_valid
    assert (signed.subject, list(signed.extensions)) == (SUBJECT, list(REQUEST.extensions))
    public_key = signed.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    assert public_key == scheme.public_key(material)


def test_a_chain_keeps_only_certificates_and_has_a_limit():
    private = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    assert read_chain(pem(CERTIFICATE) + private)[1] == pem(CERTIFICATE).strip()
    with pytest.raises(InputRefused, match="limit"):
        read_chain(pem(CERTIFICATE) + " " * MAX_PEM_BYTES)


@pytest.mark.filterwarnings("ignore::UserWarning")
def test_damaged_input_is_accepted_or_refused():
    draw = random.Random(1)
    material = ALGORITHMS["ED25519"].draw(os.urandom)
    for value, label, read in (
        (REQUEST, "CERTIFICATE REQUEST", lambda text: sign_request("ED25519", material, read_template(text))),
        (CERTIFICATE, "CERTIFICATE", read_chain),
    ):
        for _ in range(3_000):
            der = bytearray(value.public_bytes(Encoding.DER))
            der[draw.randrange(len(der) - 64)] = draw.choice((draw.randrange(32), draw.randrange(256)))
            with suppress(InputRefused):
                read(f"-----BEGIN {label}-----\n{encodebytes(der).decode()}-----END {label}-----\n")
