"""Checks whether a single copy of a key could have given the same answers in some order of its operations.

Implements the search of Wing and Gong (1993) with Lowe's memory of configurations (2017), in the form used by
Porcupine: one linked list of calls and returns, from which an operation is removed when it gets its place in the
order, and to which it is restored on backtracking. Three optimisations make it fast:

- An operation that fits and changes nothing now or later (`key_model.inert`) is placed at once and never
  reconsidered, because moving it here does not affect the others.
- An operation of unknown outcome is not in the list. It may take effect at any time after its start, or
  never, and is tried only when nothing else can continue.
- Each configuration, which is the set of placed operations and the state, is examined once.

Pure.
"""

import math
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from qkms_chaos.checking.history import Op
from qkms_chaos.checking.key_model import State, calls, inert, step, watched

BUDGET = 300_000
"""Maximum number of configurations per key."""
SHOWN = 12
_HEAD = 0


class Result(StrEnum):
    """The result of a search."""

    LINEARIZABLE = "linearizable"
    BROKEN = "broken"
    UNDECIDED = "undecided"


class SearchResult(NamedTuple):
    """`words`: where every order fails, or why the result is undecided."""

    result: Result
    words: str
    configurations: int


class _Placed(NamedTuple):
    """The set of operations that already have their place in the order.

    Attributes:
        low: Of the operations with a known outcome, all with a lower number are placed.
        above: A bit mask of further ones that are placed. Bit i stands for the operation `low + i`.
        unknown: A bit mask of the placed operations whose outcome is unknown.
    """

    low: int = 0
    above: int = 0
    unknown: int = 0

    def with_fixed(self, n: int) -> _Placed:
        low = self.low
        above = self.above | 1 << (n - self.low)
        while above & 1:
            low = low + 1
            above = above >> 1
        return _Placed(low, above, self.unknown)

    def has_fixed(self, n: int) -> bool:
        return n < self.low or bool(self.above >> (n - self.low) & 1)

    @property
    def size(self) -> int:
        return self.low + self.above.bit_count()


class _Choice(NamedTuple):
    """A possible next operation and the state after it. `entry`: its list entry, 0 for an unknown outcome."""

    entry: int
    placed: _Placed
    state: State
    op: Op


class _Level(NamedTuple):
    """One step of the search: the length of the trail before it, and the possible next operations."""

    mark: int
    choices: Iterator[_Choice]


def check_key(key: str, ops: Sequence[Op], budget: int = BUDGET) -> SearchResult:
    """Searches for an order of the operations on one key, whose creation must be among them.

    Otherwise the initial state of the key is unknown and the result undecided, as it is when the search meets more
    configurations than `budget`.
    """
    search = _Search(key, ops)
    if search.begins_before_the_history:
        return SearchResult(Result.UNDECIDED, f"keys/{key} is not created in this history", 0)
    return search.run(budget)


class _Search:
    """The search for an order of the operations on one key.

    The list's entries, calls and returns, are numbered from 1 in order of time. For a call, `_pair` has the number
    of its return. For a return, it has 0.
    """

    def __init__(self, key: str, ops: Sequence[Op]) -> None:
        chosen = sorted(calls(ops), key=lambda one: one[0].start)
        self._key = key
        self._seen = watched(call for _, call in chosen)
        self._fixed = [one for one in chosen if one[1].fixed]
        self._unknown = [one for one in chosen if not one[1].fixed]
        self.begins_before_the_history = bool(chosen) and all(call.name != "create" for _, call in chosen)
        # At equal times calls come before returns, so operations that touch count as concurrent.
        events = [(op.start, 0, n) for n, (op, _) in enumerate(self._fixed)]
        events += [(_end(op), 1, n) for n, (op, _) in enumerate(self._fixed)]
        events.sort()
        size = len(events) + 1
        self._number = [-1, *(n for _, _, n in events)]
        self._pair = [0] * size
        self._next = [(entry + 1) % size for entry in range(size)]
        self._prev = [(entry - 1) % size for entry in range(size)]
        called: dict[int, int] = {}
        for entry, (_, returns, n) in enumerate(events, 1):
            if returns:
                self._pair[called[n]] = entry
            else:
                called[n] = entry
        self._trail: list[int] = []
        self._furthest = _Placed()
        self._furthest_state = State()
        self._latest: Op | None = None

    def run(self, budget: int) -> SearchResult:
        """Depth-first search with one level for each operation that changes the state."""
        known: set[tuple[_Placed, State]] = set()
        levels: list[_Level] = []
        placed = _Placed()
        state = State()
        entry = _HEAD
        latest: Op | None = None
        while True:
            mark = len(self._trail)
            if entry:
                self._lift(entry)
            placed = self._take_inert(placed, state)
            if self._next[_HEAD] == _HEAD:
                return SearchResult(Result.LINEARIZABLE, "", len(known))
            if (placed, state) in known:
                self._put_back(mark)
            else:
                known.add((placed, state))
                if len(known) > budget:
                    words = f"keys/{self._key}: no order found within {budget:,} configurations"
                    return SearchResult(Result.UNDECIDED, words, len(known))
                if placed.size > self._furthest.size or self._latest is None:
                    self._furthest = placed
                    self._furthest_state = state
                    self._latest = latest
                levels.append(_Level(mark, self._choices(placed, state)))
            choice = self._next_choice(levels)
            if choice is None:
                return SearchResult(Result.BROKEN, self._explanation(), len(known))
            entry = choice.entry
            placed = choice.placed
            state = choice.state
            latest = choice.op

    def _next_choice(self, levels: list[_Level]) -> _Choice | None:
        """The next operation to try, at the deepest level that has one left."""
        while levels:
            choice = next(levels[-1].choices, None)
            if choice is not None:
                return choice
            self._put_back(levels.pop().mark)
        return None

    def _take_inert(self, placed: _Placed, state: State) -> _Placed:
        """Places all operations that fit and change nothing."""
        entry = self._next[_HEAD]
        while self._pair[entry]:
            n = self._number[entry]
            call = self._fixed[n][1]
            if inert(state, call, self._seen) and step(state, call, self._seen) is not None:
                before = self._prev[entry]
                self._lift(entry)
                placed = placed.with_fixed(n)
                entry = self._next[before]
            else:
                entry = self._next[entry]
        return placed

    def _choices(self, placed: _Placed, state: State) -> Iterator[_Choice]:
        """Possible next operations: first those that did take effect, then those that may have."""
        entry = self._next[_HEAD]
        while self._pair[entry]:
            n = self._number[entry]
            op, call = self._fixed[n]
            after = None if inert(state, call, self._seen) else step(state, call, self._seen)
            if after is not None:
                yield _Choice(entry, placed.with_fixed(n), after, op)
            entry = self._next[entry]
        due = _end(self._fixed[self._number[entry]][0])
        for n, (op, call) in enumerate(self._unknown):
            if op.start > due:
                break
            after = None if placed.unknown >> n & 1 else step(state, call, self._seen)
            if after is not None and after != state:
                yield _Choice(_HEAD, placed._replace(unknown=placed.unknown | 1 << n), after, op)

    def _lift(self, entry: int) -> None:
        self._trail.append(entry)
        for one in (entry, self._pair[entry]):
            self._next[self._prev[one]] = self._next[one]
            self._prev[self._next[one]] = self._prev[one]

    def _put_back(self, mark: int) -> None:
        while len(self._trail) > mark:
            entry = self._trail.pop()
            for one in (self._pair[entry], entry):
                self._next[self._prev[one]] = one
                self._prev[self._next[one]] = one

    def _explanation(self) -> str:
        """Describes where the longest order ended, and the operations that could not follow."""
        placed = self._furthest
        state = self._furthest_state
        left = [op for n, (op, _) in enumerate(self._fixed) if not placed.has_fixed(n)]
        due = min(left, key=_end)
        waiting = [op for op in left if op.start <= _end(due) and op is not due]
        lines = [
            f"keys/{self._key}: {placed.size} of {len(self._fixed)} operations have an order; none can follow.",
            f"At that point {state}" + (f", after {self._latest}." if self._latest else "."),
            f"Neither this operation nor a concurrent one can come next: {due}",
            *(f"concurrent: {op}" for op in waiting[:SHOWN]),
        ]
        if len(waiting) > SHOWN:
            lines.append(f"and {len(waiting) - SHOWN} more concurrent operations")
        return "\n    ".join(lines)


def _end(op: Op) -> float:
    return math.inf if op.end is None else max(op.start, op.end)
