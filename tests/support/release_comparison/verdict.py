"""Judges whether a program fares worse than with the older release, for `make compare`. Pure.

A run is worse than the old release's if its odds of losing a call more than double, or if its calls take 1.5 times
as long and 20 ms longer. It is then repeated, and its row fails if it is worse three times before it has been no
worse twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

FACTOR = 2
"""How much the odds of losing a call may rise."""
SLOWER = 1.5
NOISE_S = 0.02
"""A busy machine alone delays a call by this much."""
TURNS_TO_FAIL = 3
TURNS_TO_CLEAR = 2


@dataclass(frozen=True)
class Result:
    """The calls of one run of a program. `mean_s` is the time of those that completed."""

    completed: int
    lost: int
    mean_s: float


Turn = tuple[Result, Result]
"""A run with the older release, and the run that is compared with it."""


class Verdict(Enum):
    PASSED = "ok"
    FAILED = "FAILED"
    NO_EVIDENCE = "proves nothing: no call completed"


def is_worse(old: Result, new: Result) -> bool:
    """Slowness does not count against a side that loses far fewer calls, because those were the slow ones."""
    is_slower = old.completed > 0 and new.mean_s > max(SLOWER * old.mean_s, old.mean_s + NOISE_S)
    return _loses_more(new, old) or (is_slower and not _loses_more(old, new))


def _loses_more(one: Result, other: Result) -> bool:
    """Compares the odds of losing a call. A single loss counts, but only if the other side has none."""
    if one.lost == 1 and other.lost:
        return False
    return one.lost * other.completed > FACTOR * other.lost * one.completed


def judge(turns: Sequence[Turn]) -> Verdict | None:
    """Returns None if another turn is needed. Only a first turn that looks worse is repeated."""
    worse = sum(is_worse(*turn) for turn in turns)
    if worse >= TURNS_TO_FAIL:
        return Verdict.FAILED
    if not turns or (worse and len(turns) - worse < TURNS_TO_CLEAR):
        return None
    return Verdict.PASSED if any(new.completed for _, new in turns) else Verdict.NO_EVIDENCE
