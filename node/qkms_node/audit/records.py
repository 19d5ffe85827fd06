"""Decodes the content of audit records."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated

import msgspec

from qkms.audit import MAX_NUMBER, Head, take_following
from qkms_qkd.unreadable import UNREADABLE

LAST_MS = 253_402_300_799_999
"""End of the year 9999, in milliseconds: the latest time that protobuf can represent."""


class Fields(msgspec.Struct, frozen=True, gc=False):
    """Content of a record; times in milliseconds. Unknown fields are ignored."""

    n: Annotated[int, msgspec.Meta(ge=1, le=MAX_NUMBER)]
    time_ms: Annotated[int, msgspec.Meta(ge=0, le=LAST_MS)] = 0
    principal: str = ""
    method: str = ""
    resource: str = ""
    code: str = ""
    request_id: str = ""
    revision: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    decisions: tuple[tuple[str, str, bool, str], ...] = ()
    context_keys: tuple[str, ...] = ()
    count: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    encrypted: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    decrypted: Annotated[int, msgspec.Meta(ge=0, le=MAX_NUMBER)] = 0
    listener: str = ""
    credential: str = ""
    tls_group: str = ""
    subject: str = ""
    metadata: dict[str, str] = {}
    node: str = ""
    address: str = ""
    versions: tuple[str, ...] | None = None
    """None in the calls of releases before 0.13.0, which also name no certificate as their credential."""


decode_fields = msgspec.json.Decoder(Fields).decode
"""Returns the content of a line. Raises one of UNREADABLE."""


def decode_intact(head: Head, lines: Iterable[bytes]) -> Iterator[Fields]:
    """Yields the content of the lines after `head`, until one breaks the chain or has no valid content."""
    with suppress(*UNREADABLE):
        yield from map(decode_fields, take_following(head, lines))
