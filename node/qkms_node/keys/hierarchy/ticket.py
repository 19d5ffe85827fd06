"""Tickets: the public text with which one side tells a partner which QKD key is which version.

    ticket   = "qkt1:" version ":" hex(check) ":" hex(checksum) ":" key_ID
    check    = HMAC-SHA-256(K_check, LP(label, key, algorithm, version, key_ID))[:16]
    checksum = SHA-256(LP(label, key, algorithm, version, key_ID, check))[:4]

K_check is the key of the version's check value (`keys.hierarchy.version`), which no caller of `mac` can compute.
The check proves that the ticket's author has the same QKD key. The checksum finds mistakes before that key is
fetched.
"""

import hashlib
import hmac
import re
from dataclasses import dataclass

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.errors import InvalidInput
from qkms_node.keys.secret import VersionSecret

_KEY_ID = r"[!-~](?:[ -~]{0,126}[!-~])?"
_TICKET = re.compile(rf"qkt1:([1-9][0-9]{{0,8}}):([0-9a-f]{{32}}):[0-9a-f]{{8}}:({_KEY_ID})")


@dataclass(frozen=True)
class Ticket:
    """A parsed ticket. If the partner gave only a key_ID, `version` is 0 and `text` is empty."""

    qkd_key_id: str
    version: int = 0
    text: str = ""


def write_ticket(material: VersionSecret, key_id: str, algorithm: str, version: int, qkd_key_id: str) -> str:
    """The ticket of a version. The case of a key_ID does not count, because KMEs differ in it."""
    subject = key_id, algorithm, version, qkd_key_id.lower()
    key = expand(material.reveal(), labels.lp(labels.CHECK_VALUE), 32)
    check = hmac.digest(key, labels.lp(labels.TICKET_CHECK, *subject), "sha256")[:16]
    return _join(key_id, algorithm, version, qkd_key_id, check)


def read_ticket(text: str, key_id: str, algorithm: str) -> Ticket:
    """Reads a ticket for this key, or a bare key_ID. Raises InvalidInput."""
    text = text.strip()
    if not text.startswith("qkt") and text.count(":") < 4 and re.fullmatch(_KEY_ID, text):
        return Ticket(text)
    found = _TICKET.fullmatch(text)
    if found is None:
        raise InvalidInput("is neither a whole ticket nor a key_ID; ask the partner for it again")
    version = int(found[1])
    qkd_key_id = found[3]
    if _join(key_id, algorithm, version, qkd_key_id, bytes.fromhex(found[2])) != text:
        raise InvalidInput(
            f"was altered, or is not for a key named {key_id} with algorithm {algorithm}; both must be the same "
            "on both sides"
        )
    return Ticket(qkd_key_id, version, text)


def is_same(one: str, other: str) -> bool:
    """Whether two tickets name the same version with the same material. Constant time."""
    return hmac.compare_digest(one.lower(), other.lower())


def _join(key_id: str, algorithm: str, version: int, qkd_key_id: str, check: bytes) -> str:
    summed = labels.lp(labels.TICKET_CHECKSUM, key_id, algorithm, version, qkd_key_id.lower(), check)
    return f"qkt1:{version}:{check.hex()}:{hashlib.sha256(summed).hexdigest()[:8]}:{qkd_key_id}"
