"""The exceptions that `cryptography` raises for unreadable or invalid certificates, requests and keys.

The library parses many parts of a certificate only on access, and the exceptions that it
raises have no common base class.
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

UNREADABLE = (
    ValueError,
    TypeError,
    InvalidSignature,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.ExtensionNotFound,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""Translate these to an error that names the file and the exception type, but quotes no content."""


def explain_expanded_key(error: Exception, *, is_encrypted: bool) -> str:
    """Completes a sentence about a private key that has failed to load because of its form; otherwise empty.

    OpenSSL writes an ML-DSA or ML-KEM key as a SEQUENCE of seed and expanded key, and the library reads only the
    seed alone. It meets that SEQUENCE after the decryption, so the passphrase was right. A wrong one can yield
    the same tag in another class by chance.
    """
    if "unexpected tag (got Tag { value: 16, constructed: true, class: Universal" not in str(error):
        return ""
    forms = "-provparam ml-dsa.output_formats=seed-only -provparam ml-kem.output_formats=seed-only"
    return (
        "seems to hold an expanded key beside its seed, as OpenSSL writes ML-DSA and ML-KEM keys; convert it: "
        f"openssl pkey {forms}{' -aes256' if is_encrypted else ''} -in OLD -out NEW"
    )
