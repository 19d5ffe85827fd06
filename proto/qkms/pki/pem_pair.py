"""Checks a certificate and its private key before TLS uses them.

The TLS libraries report every fault alike, and some ask for the passphrase of an encrypted key at the terminal.
"""

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import normalize_pem
from qkms.pki.algorithms import MlDsaKey


class PairInvalid(Exception):
    """A certificate or its private key cannot be used.

    `field` is "certificate" or "private_key". `problem` says what is wrong, and what to do.
    """

    code = "PAIR_INVALID"

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"{field}: {problem}")
        self.field = field
        self.problem = problem


def check_pair(certificate: bytes, private_key: bytes) -> None:
    """Raises PairInvalid unless the private key belongs to the certificate. Both are PEM.

    The error quotes nothing of either.
    """
    try:
        public = x509.load_pem_x509_certificate(normalize_pem(certificate)).public_key()
    except UNREADABLE as error:
        raise PairInvalid("certificate", f"is not a valid certificate in PEM ({type(error).__name__})") from None
    try:
        key = load_pem_private_key(normalize_pem(private_key), password=None)
    except TypeError:
        raise PairInvalid(
            "private_key", "is encrypted; write it without a passphrase, mode 0600: openssl pkey -in OLD -out NEW"
        ) from None
    except UNREADABLE as error:
        problem = f"is not a valid private key in PEM ({type(error).__name__})"
        if isinstance(public, MlDsaKey):
            problem += "; convert it: openssl pkey -provparam ml-dsa.output_formats=seed-only -in OLD -out NEW"
        raise PairInvalid("private_key", problem) from None
    if key.public_key() != public:
        if position := _find_in_chain(certificate, key.public_key()):
            raise PairInvalid(
                "certificate",
                f"is in the wrong order: the private key belongs to its certificate number {position}; "
                "put that certificate first, and its CAs after it",
            )
        raise PairInvalid("private_key", "is not the key of the certificate; restore the pair")


def _find_in_chain(chain: bytes, public_key: object) -> int:
    """Returns the position, from 1, of the certificate with this public key, or 0 if there is none."""
    try:
        keys = [each.public_key() for each in x509.load_pem_x509_certificates(normalize_pem(chain))]
    except UNREADABLE:
        return 0
    return next((position for position, key in enumerate(keys, 1) if key == public_key), 0)
