"""Checks that a node has written a backup.

Anybody can encrypt to the recovery key, so a forged backup opens with the shares, and brings the forger's keys and
policies. A passphrase authenticates its backup, which therefore needs no signature.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import BinaryIO

from cryptography import x509

from qkms.backups.signature import (
    Signature,
    locate_signature,
    parse_signature,
    read_signature,
    verify_content,
    verify_signer,
)
from qkms.crypto.unreadable import UNREADABLE
from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms_client.types.roots import BackupInfo

UNCHECKED: Sequence[x509.Certificate] = ()
"""In place of the trusted CAs: no backup to the recovery key counts as verified."""


def parse_cas(*texts: bytes | None) -> list[x509.Certificate]:
    """Returns the certificates of these PEM texts. Raises ValueError."""
    try:
        return [ca for text in texts if text for ca in x509.load_pem_x509_certificates(text)]
    except UNREADABLE:
        raise ValueError("ca must be certificates in PEM") from None


def find_signature(backup: Path) -> Path:
    """Returns the place of a backup's signature, which may be beside the target of a link. Raises OSError."""
    places = [locate_signature(backup), locate_signature(Path(os.path.realpath(backup)))]
    return next(filter(lookup.exists, places), places[0])


def verify_signature(
    source: BinaryIO,
    info: BackupInfo,
    signature: Signature,
    trusted: Sequence[x509.Certificate],
    start: bytes = b"",
) -> str:
    """Returns the signer's SPIFFE id, or an empty text without `trusted` CAs. Raises BackupRejected, OSError."""
    verify_content(source, signature, start)
    if info.create_time is None:
        raise BackupRejected("its header has no time")
    return verify_signer(signature, trusted, info.node_id, info.create_time) if trusted else ""


def explain_doubt(
    source: BinaryIO, info: BackupInfo, start: bytes, given: bytes | None, trusted: Sequence[x509.Certificate]
) -> str:
    """Says why nothing proves that a node under these CAs has signed a backup; empty if one has. Raises OSError.

    Unless the signature is `given`, it must be beside the file. The check covers the header `start` as it was
    opened, whose file key authenticates whatever is read later.
    """
    if not trusted:
        return "its signature was not checked"
    name = getattr(source, "name", None)
    try:
        if given is not None:
            signature = parse_signature(given)
        elif isinstance(name, str | Path) and lookup.exists(path := find_signature(Path(name))):
            signature = read_signature(path)
        else:
            return "it has no .signature file beside it, and `signature` is not given"
        verify_signature(source, info, signature, trusted, start)
    except BackupRejected as rejection:
        return str(rejection)
    return ""
