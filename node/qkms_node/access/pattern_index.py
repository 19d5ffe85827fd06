"""Finds the items whose patterns match a value without trying all of them. Pure."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from heapq import merge

from qkms_node.ledger.access.patterns import matches


class PatternIndex[T]:
    """Holds `items` by their `patterns` (`ledger.access.patterns`).

    Exact patterns and those that end in their only `*` are looked up; only others are tried one by one.
    """

    def __init__(self, items: Iterable[T], patterns: Callable[[T], Iterable[str]]) -> None:
        self.items = list(items)
        self._exact: dict[str, list[int]] = defaultdict(list)
        self._prefixes: dict[str, list[int]] = defaultdict(list)
        self._others: list[tuple[int, str]] = []
        for number, item in enumerate(self.items):
            for pattern in set(patterns(item)):
                start, star, rest = pattern.partition("*")
                if rest:
                    self._others.append((number, pattern))
                else:
                    (self._prefixes if star else self._exact)[start].append(number)
        self._lengths = sorted({len(prefix) for prefix in self._prefixes})

    def find(self, value: str) -> Iterator[T]:
        """Yields the items with a matching pattern once each, in their order; searches only as far as needed."""
        found: list[Iterable[int]] = [self._prefixes.get(value[:n], ()) for n in self._lengths if n <= len(value)]
        found.append(self._exact.get(value, ()))
        found.append(number for number, pattern in self._others if matches(pattern, value))
        last = -1
        for number in merge(*found):
            if number != last:
                last = number
                yield self.items[number]
