"""Parses a SKIP response into a key, a link's status or a LinkError. Pure.

Tolerant in form: extra fields, missing capabilities except `key`, digits of either case, errors with or without a
body (the draft defines none). Strict in substance: the exact length, exactly the requested key, a remote system
that the KME names.
"""

from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any

import msgspec

from qkms_qkd.errors import LinkError, LinkErrorCode
from qkms_qkd.grades import SKIP_ALGORITHM, UNKNOWN
from qkms_qkd.http.responses import HttpResponse, check_key_id, decode_response
from qkms_qkd.link import LinkStatus, QkdKey

_STANDARD = "SKIP (draft-cisco-skip-02)"
_NEW: dict[int, LinkErrorCode] = {400: "KME_REFUSED"}
_BY_ID: dict[int, LinkErrorCode] = {400: "KEY_NOT_FOUND"}
_QUOTED_SYSTEMS = 8
_QUOTED_CHARACTERS = 64
_MAX_ID = 128
_HEX = frozenset("0123456789abcdefABCDEF")


class _Capabilities(msgspec.Struct, frozen=True):
    key: bool
    algorithm: Any = None
    localSystemID: Any = None  # noqa: N815
    remoteSystemID: list[str] | None = None  # noqa: N815


class _Key(msgspec.Struct, frozen=True):
    keyId: str  # noqa: N815
    key: str

    def __repr__(self) -> str:
        return f"_Key(keyId={self.keyId!r}, key=<redacted>)"


def read_status(kme: str, peer: str, size_bits: int, response: HttpResponse) -> LinkStatus:
    """The link to system `peer`, from a /capabilities response. SKIP reports neither stock nor QBER.

    Raises LinkError, also when the KME delivers no keys or does not name this remote system.
    """
    reported = decode_response(kme, response, _Capabilities, _STANDARD)
    if not reported.key:
        raise LinkError(kme, "KME_REFUSED", "reports that it delivers no keys (capabilities: key is false)")
    # Entries of remoteSystemID may be shell-style patterns.
    if not any(fnmatchcase(peer, pattern) for pattern in reported.remoteSystemID or ()):
        raise LinkError(
            kme,
            "KME_REFUSED",
            f"does not name {peer} among its remote systems ({_format_systems(reported.remoteSystemID)}); "
            "set peer_ids to the id of the peer's KME, or check the settings of this KME",
        )
    return LinkStatus(
        peer_sae=peer,
        source_kme=kme,
        certificate=response.certificate,
        validity=response.validity,
        tls_group=response.tls_group,
        system_id=reported.localSystemID[:_MAX_ID] if isinstance(reported.localSystemID, str) else "",
        target_kme="",
        key_size=size_bits,
        stored_key_count=None,
        max_key_count=None,
        max_key_per_request=1,
        grade=response.grade or (UNKNOWN if reported.algorithm == SKIP_ALGORITHM else ""),
        document=response.body,
    )


def _format_systems(systems: list[str] | None) -> str:
    return ", ".join(system[:_QUOTED_CHARACTERS] for system in (systems or ())[:_QUOTED_SYSTEMS]) or "none"


def read_new_key(kme: str, response: HttpResponse, size_bits: int) -> QkdKey:
    """The key of a /key response, of exactly `size_bits`. Raises LinkError."""
    return _key(kme, response, _NEW, size_bits)


def read_key(kme: str, response: HttpResponse, key_id: str, size_bits: int) -> QkdKey:
    """The key of a /key/{keyId} response, which must be that key and have exactly `size_bits`. Raises
    LinkError."""
    key = _key(kme, response, _BY_ID, size_bits)
    if key.key_id.lower() != key_id.lower():
        raise LinkError(kme, "KME_BAD_ANSWER", f"responded with key {key.key_id} instead of {key_id}")
    return replace(key, key_id=key_id)


def _key(kme: str, response: HttpResponse, bare: dict[int, LinkErrorCode], size_bits: int) -> QkdKey:
    reported = decode_response(kme, response, _Key, _STANDARD, bare)
    check_key_id(kme, reported.keyId)
    if not _HEX.issuperset(reported.keyId):
        raise LinkError(kme, "KME_BAD_ANSWER", "a keyId is not hexadecimal; its key was not used")
    if not _HEX.issuperset(reported.key) or len(reported.key) % 2:
        raise LinkError(kme, "KME_BAD_ANSWER", f"key {reported.keyId} is not whole bytes in hexadecimal")
    if len(reported.key) * 4 != size_bits:
        raise LinkError(
            kme,
            "KEY_WRONG_LENGTH",
            f"key {reported.keyId} has {len(reported.key) * 4} bits instead of {size_bits}; it was not used",
        )
    return QkdKey(reported.keyId, bytes.fromhex(reported.key), grade=response.grade)
