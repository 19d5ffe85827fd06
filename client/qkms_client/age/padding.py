"""A stanza that only makes a header longer. Readers of age files skip a stanza whose type they do not know."""

from bisect import bisect_left
from collections.abc import Iterable, Sequence

from qkms_client.age.stanzas import MAX_LINES, Stanza
from qkms_client.errors import FileRejected

PADDING = ("qkms-padding",)
_GROWTH = 3
"""The fewest bytes that also make a file in armor longer."""


def pad_beyond(stanzas: Sequence[Stanza], former: Sequence[Stanza]) -> list[Stanza]:
    """Returns the stanzas with one padding, so that they are longer than the former ones. Raises FileRejected."""
    kept = [stanza for stanza in stanzas if stanza.args != PADDING]
    if len(kept) >= MAX_LINES:
        raise FileRejected("the age header has no room for another stanza; rewrap the file into a new one")
    missing = _measure(former) + _GROWTH - _measure(kept)
    size = bisect_left(range(missing), missing, key=lambda size: _measure([Stanza(PADDING, bytes(size))]))
    return [*kept, Stanza(PADDING, bytes(size))]


def _measure(stanzas: Iterable[Stanza]) -> int:
    return sum(len(stanza.encoded()) for stanza in stanzas)
