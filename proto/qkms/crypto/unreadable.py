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
