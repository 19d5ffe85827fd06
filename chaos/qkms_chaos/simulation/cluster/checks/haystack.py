"""Searches recorded bytes for thousands of secrets, without a pass over all the bytes for each."""

import sys

_PLAIN_SEARCHES = 500
"""An index costs about as much as this many searches, and most runs need fewer."""


class Haystack:
    """Wherever a needle of 7 bytes or more lies, an aligned word of 4 bytes begins within its first 4 bytes.

    So an index of the aligned words rules out nearly every absent needle, and never one that is present.
    """

    def __init__(self, data: bytes = b"") -> None:
        self._data = bytearray(data)
        self._words: set[int] = set()
        self._indexed = 0
        self._searches = 0

    def extend(self, data: bytes | bytearray) -> None:
        self._data += data

    def __contains__(self, needle: bytes) -> bool:
        self._searches += 1
        if self._searches > _PLAIN_SEARCHES and len(needle) >= 7:
            end = len(self._data) // 4 * 4
            self._words.update(memoryview(self._data[self._indexed : end]).cast("I"))
            self._indexed = end
            if self._words.isdisjoint(int.from_bytes(needle[at : at + 4], sys.byteorder) for at in range(4)):
                return False
        return needle in self._data
