"""Session ids that only one principal may open, for peers that compute the id without communicating.

A third party can compute such an id too, and could open the session first. So the id
identifies its initiator, in a form that nodes recognise. It is a UUID of version 8 (RFC 9562):

    48 bits  owner: the first bits of SHA-256(LP(label, initiator))
     4 bits  version 8
    12 bits  owner, the rest of its 60 bits
     2 bits  variant
    24 bits  marker of this form
    38 bits  of SHA-256(LP(label, the initiator's name for the session))

Any other id belongs to the first principal that opens it, and should be random. Pure.
"""

import hashlib

from qkms.crypto import labels

_MARK = 0x716B6D
_FORM = 0xF << 76 | (0b11 << 24 | 0xFFFFFF) << 38
_IS_OWNED = 8 << 76 | (0b10 << 24 | _MARK) << 38


def owned_id(initiator: str, name: bytes) -> str:
    """The id of the session that `initiator` calls `name`."""
    owner = _bits(labels.lp(labels.SESSION_OWNER, initiator), 60)
    value = owner >> 12 << 80 | (owner & 0xFFF) << 64 | _IS_OWNED
    digits = f"{value | _bits(labels.lp(labels.SESSION_OF_OWNER, name), 38):032x}"
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


def may_open(session_id: str, principal: str) -> bool:
    """Returns True unless this session id (a UUID) is reserved for another principal."""
    is_owned = int(session_id.replace("-", ""), 16) & _FORM == _IS_OWNED
    return not is_owned or session_id[:18] == owned_id(principal, b"")[:18]


def _bits(data: bytes, count: int) -> int:
    return int.from_bytes(hashlib.sha256(data).digest()[:8], "big") >> (64 - count)
