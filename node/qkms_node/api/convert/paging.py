"""Page tokens (AIP-158): opaque, and bound to the listing that they continue.

A token contains the position where the previous page ended, and a digest of the
request's filter. With another filter it would skip or repeat entries, so it is refused.
It grants no access, so it is not authenticated.
"""

import base64
import hashlib

from google.protobuf.message import Message

from qkms.base64_text import decode_url_safe
from qkms_node.errors import InvalidField

_MARK = b"p1"
_DIGEST_BYTES = 8


def token(request: Message, after: str) -> str:
    """The token that continues the listing of `request` after the entry `after`."""
    return base64.urlsafe_b64encode(_MARK + _digest(request) + after.encode()).decode()


def after(request: Message, page_token: str) -> str:
    """The entry after which the listing of `request` continues; empty without a token. Raises InvalidField."""
    if not page_token:
        return ""
    try:
        data = decode_url_safe(page_token)
        position = data[len(_MARK) + _DIGEST_BYTES :].decode()
    except ValueError as error:
        raise InvalidField("page_token", "is invalid; use the next_page_token of a response") from error
    if not data.startswith(_MARK) or not position:
        raise InvalidField("page_token", "is invalid; use the next_page_token of a response")
    if data[len(_MARK) :][:_DIGEST_BYTES] != _digest(request):
        raise InvalidField("page_token", "belongs to a listing with another filter; start again without a token")
    return position


def number(position: str) -> int:
    """Reads the number after which a page begins; 0 if `position` is empty. Raises InvalidField."""
    if position and not (position.isascii() and position.isdecimal() and len(position) < 19):
        raise InvalidField("page_token", "is invalid; use the next_page_token of a response")
    return int(position or 0)


def _digest(request: Message) -> bytes:
    listing = type(request)()
    listing.CopyFrom(request)
    # These fields may differ between pages.
    for field in {"page_token", "page_size", "consistency"}.intersection(listing.DESCRIPTOR.fields_by_name):
        listing.ClearField(field)
    return hashlib.sha256(listing.SerializeToString(deterministic=True)).digest()[:_DIGEST_BYTES]
