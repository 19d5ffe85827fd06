"""The detached signature of a backup, which shows without the backup key that the file is as a node wrote it.

    file   = JSON: format, size, sha256 (hexadecimal), certificates (PEM, the node's first), signature (base64)
    signed = LP("qkms/backup-signature/v1", SHA-256 of the backup)

The node signs with the key of its certificate, so the verifier needs only the cluster's CA. ECDSA and RSA (PSS)
use SHA-256. A checksum alone would not reveal a forgery: anybody can encrypt to the public recovery key.
"""

import base64
import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, BinaryIO

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from qkms.crypto import labels
from qkms.crypto.unreadable import UNREADABLE
from qkms.errors import BackupRejected
from qkms.pki.algorithms import CLASSICAL_KEY, is_weakened_der
from qkms.pki.leaf import list_uris

FORMAT = 1
SUFFIX = ".signature"
MAX_BYTES = 1024 * 1024
MAX_CERTIFICATES = 32
_READ_BYTES = 1024 * 1024


@dataclass(frozen=True)
class Signature:
    """The content of a signature file, not yet verified."""

    size: int
    sha256: bytes
    certificates: tuple[x509.Certificate, ...]
    value: bytes


class Signer:
    """Signs with a node's key. All in PEM; `certificates` begins with the node's, and has its issuers."""

    def __init__(self, certificates: bytes, private_key: bytes) -> None:
        self._certificates = list(dict.fromkeys(x509.load_pem_x509_certificates(certificates)))[:MAX_CERTIFICATES]
        self._key: Any = load_pem_private_key(private_key, password=None)

    def sign(self, sha256: bytes, size: int) -> bytes:
        """Returns the signature file of the backup with this hash and size."""
        value = self._key.sign(_encode_statement(sha256), *_choose_scheme(self._key.public_key()))
        content = {
            "format": FORMAT,
            "size": size,
            "sha256": sha256.hex(),
            "certificates": [each.public_bytes(Encoding.PEM).decode() for each in self._certificates],
            "signature": base64.b64encode(value).decode(),
        }
        return json.dumps(content, indent=1).encode() + b"\n"


def locate_signature(backup: Path) -> Path:
    """Returns the path of the signature file beside a backup."""
    return backup.parent / (backup.name + SUFFIX)


def read_signature(path: Path) -> Signature:
    """Reads a signature file. Raises OSError, BackupRejected."""
    with path.open("rb") as file:
        return parse_signature(file.read(MAX_BYTES))


def parse_signature(data: bytes) -> Signature:
    """Parses a signature file. Raises BackupRejected."""
    try:
        content = json.loads(data)
        if content["format"] != FORMAT:
            raise BackupRejected("its signature has another format version; use the release that wrote it")
        texts = content["certificates"][:MAX_CERTIFICATES]
        leaf, *issuers = (x509.load_pem_x509_certificate(text.encode()) for text in texts)
        value = base64.b64decode(content["signature"], validate=True)
        return Signature(int(content["size"]), bytes.fromhex(content["sha256"]), (leaf, *issuers), value)
    except (KeyError, AttributeError, OverflowError, RecursionError, *UNREADABLE):
        raise BackupRejected("its signature file is damaged") from None


def verify_content(backup: BinaryIO, signature: Signature, start: bytes = b"") -> None:
    """Reads a whole backup. Raises BackupRejected unless the key of the first certificate has signed it.

    `start` is what the caller has already read and relies on. It is not read again, because the file may change.
    """
    size = len(start)
    backup.seek(size)
    digest = hashlib.sha256(start)
    while data := backup.read(_READ_BYTES):
        digest.update(data)
        size += len(data)
    if (size, digest.digest()) != (signature.size, signature.sha256):
        found = "another content" if size == signature.size else f"{size} bytes instead of {signature.size}"
        raise BackupRejected(f"it has {found}: it is damaged or altered, or the signature is that of another file")
    try:
        key: Any = signature.certificates[0].public_key()
        key.verify(signature.value, _encode_statement(signature.sha256), *_choose_scheme(key))
    except (AttributeError, *UNREADABLE):
        raise BackupRejected("its signature does not verify: the files were damaged or altered") from None


def verify_signer(signature: Signature, trusted: Sequence[x509.Certificate], node_id: str, at: datetime) -> str:
    """Returns the signer's SPIFFE id. Raises BackupRejected unless its certificate was that of `node_id` under
    one of the `trusted` CAs at that time. Revocations are not known offline."""
    leaf, *issuers = signature.certificates
    try:
        uris = list_uris(leaf)
    except UNREADABLE:
        uris = []
    if len(uris) != 1 or not re.fullmatch(f"spiffe://[^/]+/node/{re.escape(node_id)}", uris[0]):
        raise BackupRejected(f"it was signed by {', '.join(uris)[:200]!r}, not by the node {node_id[:80]!r}")
    if not leaf.not_valid_before_utc <= at <= leaf.not_valid_after_utc:
        raise BackupRejected(f"the certificate of {node_id} was not valid on {at:%Y-%m-%d %H:%M} UTC")
    reached = {leaf}
    paths = [[leaf]]
    for path in paths:
        if anchor := next((ca for ca in trusted if _is_issued_by(path[-1], ca, at)), None):
            if is_weakened_der([each.public_bytes(Encoding.DER) for each in (*path, anchor)]):
                raise BackupRejected(f"its signer's certificate {CLASSICAL_KEY}: it may be forged")
            return uris[0]
        above = [ca for ca in issuers if ca not in reached and _is_issued_by(path[-1], ca, at)]
        reached.update(above)
        paths.extend([*path, ca] for ca in above)
    raise BackupRejected(
        "its signer's certificate is not from this CA: it is forged, or was made under another CA. If you have "
        "replaced the CA, give the new CA's retired.pem or bundle.pem as --ca"
    )


def _is_issued_by(certificate: x509.Certificate, ca: x509.Certificate, at: datetime) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
        is_ca = ca.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except UNREADABLE:
        return False
    return is_ca and ca.not_valid_before_utc <= at <= ca.not_valid_after_utc


def _encode_statement(sha256: bytes) -> bytes:
    return labels.lp(labels.BACKUP_SIGNATURE, sha256)


def _choose_scheme(public: object) -> tuple[object, ...]:
    """The arguments after the message, for signing and verifying. EdDSA and ML-DSA have none."""
    if isinstance(public, ec.EllipticCurvePublicKey):
        return (ec.ECDSA(hashes.SHA256()),)
    if isinstance(public, rsa.RSAPublicKey):
        return padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.DIGEST_LENGTH), hashes.SHA256()
    return ()
