"""Certificates for signing keys: signs requests (RFC 2986), and reads the chains that a CA returns."""

from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, PSS
from cryptography.hazmat.primitives.hashes import SHA256, SHA384, SHA512, HashAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_private_key

from qkms.crypto.unreadable import UNREADABLE
from qkms_node.keys.algorithms import ENCODINGS
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.secret import VersionSecret

MAX_PEM_BYTES = 32_768
HASHES: dict[str, HashAlgorithm | None] = {
    "ED25519": None,
    "ECDSA_P256_SHA256": SHA256(),
    "ECDSA_P384_SHA384": SHA384(),
    "ECDSA_P521_SHA512": SHA512(),
    **dict.fromkeys(("RSA_2048", "RSA_3072", "RSA_4096", "RSA_3072_PSS_SHA256", "RSA_4096_PSS_SHA256"), SHA256()),
}
"""The algorithms that sign requests, with their hashes."""


def read_template(pem: str) -> x509.CertificateSigningRequestBuilder:
    """The subject and extensions of a request, whose key and signature do not matter. Raises InputRefused."""
    builder = x509.CertificateSigningRequestBuilder()
    if not pem:
        return builder.subject_name(x509.Name([]))
    try:
        template = x509.load_pem_x509_csr(_limit("csr", pem))
        for extension in template.extensions:
            builder = builder.add_extension(extension.value, extension.critical)
        return builder.subject_name(template.subject)
    except UNREADABLE:
        raise InputRefused("csr", "is not a certificate signing request in PEM") from None


def sign_request(algorithm: str, material: VersionSecret, template: x509.CertificateSigningRequestBuilder) -> str:
    """Returns the request in PEM. Raises InputRefused."""
    encoded = ENCODINGS[algorithm].encode_material(material)
    key: Any = load_der_private_key(encoded, None, unsafe_skip_rsa_key_validation=True)
    padding = PSS(MGF1(SHA256()), PSS.DIGEST_LENGTH) if "_PSS_" in algorithm else None
    try:
        request = template.sign(key, HASHES[algorithm], rsa_padding=padding)  # type: ignore[arg-type]
    except ValueError, NotImplementedError:
        raise InputRefused("csr", "has a subject or an extension that a request cannot have") from None
    return request.public_bytes(Encoding.PEM).decode()


def read_chain(pem: str) -> tuple[bytes, str]:
    """Returns the first certificate's SubjectPublicKeyInfo, and the certificates alone. Raises InputRefused."""
    try:
        chain = x509.load_pem_x509_certificates(_limit("certificate_chain", pem))
        public_key = chain[0].public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    except UNREADABLE:
        raise InputRefused("certificate_chain", "is not one or more certificates in PEM") from None
    return public_key, "".join(each.public_bytes(Encoding.PEM).decode() for each in chain).strip()


def _limit(field: str, pem: str) -> bytes:
    if len(encoded := pem.encode()) > MAX_PEM_BYTES:
        raise InputRefused(field, f"has {len(encoded)} bytes, the limit is {MAX_PEM_BYTES}")
    return encoded
