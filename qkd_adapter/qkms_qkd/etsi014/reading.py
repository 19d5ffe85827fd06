"""Parses a KME's HTTP response into keys, a status or a LinkError. Pure.

Tolerant in form: extra fields, numbers as strings and the reverse, null for missing values, `detail` for
`message`, 422, 404 or 500 where the standard says 400, keys in another order. Strict in substance: the exact
length, exactly the requested ids, exactly the requested number. Every number is bounded here, because a KME may
send numbers of any length, which would not fit into a rate or a record later.
"""

import base64
import binascii
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import msgspec

from qkms.printable import is_printable
from qkms_qkd.errors import LinkError
from qkms_qkd.http.responses import HttpResponse, check_key_id, decode_response
from qkms_qkd.link import LinkStatus, QkdKey

_STANDARD = "ETSI GS QKD 014"
MAX_NAME = 128
MAX_RELAYS = 64
MAX_COUNT = 2**31 - 1
DEFAULT_BITS = 256
"""Key size if the KME does not report one; this is the size that is drawn."""
UNNAMED = "unnamed"
"""Stands for relays that a KME reports in another form than a list of names."""


class _Key(msgspec.Struct, frozen=True):
    key_ID: str | int  # noqa: N815
    key: str
    key_extension: Any = None

    def __repr__(self) -> str:
        return f"_Key(key_ID={self.key_ID!r}, key=<redacted>)"


class _Container(msgspec.Struct, frozen=True):
    keys: list[_Key]


class _Status(msgspec.Struct, frozen=True):
    key_size: int | float | None
    stored_key_count: int | float | None
    source_KME_ID: Any = None  # noqa: N815
    target_KME_ID: Any = None  # noqa: N815
    max_key_count: int | float | None = None
    max_key_per_request: int | float | None = None
    status_extension: Any = None


def read_keys(kme: str, response: HttpResponse, size_bits: int) -> list[QkdKey]:
    """The keys of an enc_keys or dec_keys response, each of exactly `size_bits`. Raises LinkError."""
    container = decode_response(kme, response, _Container, _STANDARD)
    keys: list[QkdKey] = []
    for item in container.keys:
        key_id = str(item.key_ID)
        check_key_id(kme, key_id)
        try:
            key = base64.b64decode(item.key, validate=True)
        except binascii.Error, ValueError:
            raise LinkError(kme, "KME_BAD_ANSWER", f"key {key_id} is not valid base64") from None
        if len(key) * 8 != size_bits:
            raise LinkError(
                kme,
                "KEY_WRONG_LENGTH",
                f"key {key_id} has {len(key) * 8} bits instead of {size_bits}; it was not used",
            )
        extension = item.key_extension
        keys.append(QkdKey(key_id, key, _age_s(extension), _relays(extension), grade=_grade(extension)))
    if len({key.key_id.lower() for key in keys}) != len(keys):
        raise LinkError(
            kme, "KEY_REPLAYED", "the response holds the same key_ID twice; none of its keys were used"
        )
    return keys


def read_drawn(kme: str, response: HttpResponse, number: int, size_bits: int) -> list[QkdKey]:
    """The keys of an enc_keys response, exactly as many as requested. Raises LinkError."""
    try:
        keys = read_keys(kme, response, size_bits)
    except LinkError as error:
        if error.code != "KEY_NOT_FOUND":
            raise
        # The request named no key, so the KME did not find a free one, or does not know a party.
        party = "sae" in error.message.lower()
        raise LinkError(kme, "KME_REFUSED" if party else "STORE_EXHAUSTED", error.message) from None
    if not keys:
        raise LinkError(kme, "STORE_EXHAUSTED", f"returned HTTP {response.status} with no key")
    if len(keys) != number:
        raise LinkError(kme, "KME_BAD_ANSWER", f"responded with {len(keys)} keys instead of {number}")
    return keys


def order_collected(kme: str, keys: list[QkdKey], key_ids: Sequence[str]) -> list[QkdKey]:
    """The keys of a dec_keys response in the order of `key_ids`. Raises LinkError."""
    found = {key.key_id.lower(): key for key in keys}
    missing = [key_id for key_id in key_ids if key_id.lower() not in found]
    if missing:
        raise LinkError(kme, "KEY_NOT_FOUND", f"the response lacks key {', '.join(missing)}")
    if len(keys) != len(key_ids):
        raise LinkError(kme, "KME_BAD_ANSWER", f"responded with {len(keys)} keys instead of {len(key_ids)}")
    return [replace(found[key_id.lower()], key_id=key_id) for key_id in key_ids]


def read_status(kme: str, peer_sae: str, response: HttpResponse) -> LinkStatus:
    """The link of a status response. Raises LinkError."""
    status = decode_response(kme, response, _Status, _STANDARD)
    extension = _extension(status.status_extension)
    state = extension.get("link_state")
    return LinkStatus(
        peer_sae=peer_sae,
        source_kme=_name(status.source_KME_ID) or kme,
        target_kme=_name(status.target_KME_ID),
        key_size=_count(status.key_size) or DEFAULT_BITS,
        stored_key_count=_count(status.stored_key_count),
        max_key_count=_count(status.max_key_count),
        max_key_per_request=_count(status.max_key_per_request) or 1,
        qber=_figure(extension.get("qber")),
        skr_bps=_figure(extension.get("skr_bps")),
        up={"up": True, "down": False}.get(state) if isinstance(state, str) else None,
        certificate=response.certificate,
        validity=response.validity,
        tls_group=response.tls_group,
        grade=_grade(extension),
        document=response.body,
    )


def _grade(extension: object) -> str:
    return _name(_extension(extension).get("grade"))


def _age_s(key_extension: object) -> float | None:
    age = _number(_extension(key_extension).get("age_s"))
    return None if age is None else max(0.0, age)


def _relays(key_extension: object) -> tuple[str, ...]:
    """Returns the relays that a key has passed.

    A report that is not a list of names may hide a relay, so it counts as one unnamed relay.
    """
    reported = _extension(key_extension).get("relays")
    if not reported:
        return ()
    if isinstance(reported, list) and len(reported) <= MAX_RELAYS and all(_is_name(relay) for relay in reported):
        return tuple(reported)
    return (UNNAMED,)


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= MAX_NAME and is_printable(value)


def _name(value: object) -> str:
    """The id of a KME, which some send as a number; empty if it is missing or not printable."""
    text = str(value) if isinstance(value, str | int) else ""
    return text if _is_name(text) else ""


def _count(value: float | None) -> int | None:
    """Returns a reported count, or None if it is absent or negative. Some KMEs send -1 for an unknown count."""
    return int(min(value, MAX_COUNT)) if value is not None and value >= 0 else None


def _extension(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _figure(value: object) -> float | None:
    """Returns a reported figure, or None if it is negative. A negative QBER would otherwise pass as very good."""
    figure = _number(value)
    return figure if figure is None or figure >= 0 else None


def _number(value: object) -> float | None:
    if not isinstance(value, int | float) or isinstance(value, bool):
        return None
    try:
        return float(value)
    except OverflowError:
        return math.copysign(math.inf, value > 0 or -1)
