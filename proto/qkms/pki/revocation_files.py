"""Decides which certificate a file names for a revocation. A file that could mean several is refused."""

import ssl
from collections.abc import Iterable
from typing import NamedTuple

from qkms.pki.hierarchy import (
    Certificate,
    is_self_signed,
    is_signed_by,
    list_above,
    list_below,
    parse_certificates,
)

MAX_CERTIFICATES = 100
NODES = "nodes/"
"""In place of a CA's file, `nodes/ID` names every CA that a node has held."""
_MAX_LISTED = 5


class FileRefused(ValueError):
    """The message continues a sentence that begins with the file's name."""


class Named(NamedTuple):
    """The certificate that a file names for a revocation.

    Attributes:
        related: That certificate, followed by the others in the file that belong with it.
        spared: If it is a CA, the CAs above it, which are not revoked.
    """

    certificate: Certificate
    related: list[Certificate]
    spared: list[Certificate]

    @property
    def pem(self) -> bytes:
        """`related` as one file, without the private key that the original may hold."""
        return "".join(ssl.DER_cert_to_PEM_cert(each.der) for each in self.related).encode()


def select_leaf(content: bytes) -> Named:
    """Finds the one certificate that is not a CA; its chain may come in any order. Raises FileRefused."""
    found = _parse(content)
    leaves = [each for each in found if not each.is_ca and not any(is_signed_by(below, each) for below in found)]
    if not leaves:
        raise FileRefused("is the certificate of a CA; revoke it with --issuer")
    if len(leaves) > 1:
        listed = _join(f"{each.name} with serial {each.serial}" for each in leaves)
        raise FileRefused(f"holds {len(leaves)} certificates ({listed}); revoke each from a file of its own")
    return Named(leaves[0], [leaves[0], *list_above(leaves[0], found)], [])


def select_ca(content: bytes) -> Named:
    """Finds the first CA. The others must be under it, or be the chain of a signing node's intermediate.

    Raises FileRefused.
    """
    first, *_ = found = _parse(content)
    if first.is_ca is False:
        raise FileRefused("is not the certificate of a CA")
    same = [each for each in found if each.key_hash == first.key_hash]
    covered = [*same, *list_below(same, found)]
    above = list_above(first, found) if first.signs_only_leaves else []
    spared = [each for each in above if not is_self_signed(each)]
    if len({*covered, *spared}) < len(found):
        listed = _join(f"{each.name} with key {each.key_hash}" for each in found)
        raise FileRefused(
            f"holds certificates that are not under its first CA ({listed}); revoke each CA that you mean from a "
            "file of its own"
        )
    return Named(first, [*covered, *spared], spared)


def _parse(content: bytes) -> list[Certificate]:
    try:
        found = parse_certificates(content)
    except ValueError:
        raise FileRefused("holds no certificate in PEM or DER, or a damaged one") from None
    if not found:
        raise FileRefused("holds no certificate")
    if len(found) > MAX_CERTIFICATES:
        raise FileRefused(f"holds more than {MAX_CERTIFICATES} certificates")
    return found


def _join(descriptions: Iterable[str]) -> str:
    listed = list(descriptions)
    return "; ".join(listed[:_MAX_LISTED]) + ("; and more" if len(listed) > _MAX_LISTED else "")
