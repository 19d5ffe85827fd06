"""Determines when effects of a history can have happened; shared by several checkers. Pure."""

import math
from collections.abc import Sequence

from qkms_chaos.checking.history import Op, Outcome
from qkms_chaos.checking.key_model import number

MAKING = frozenset({"create", "rotate", "stage"})
_OF_A_VERSION = frozenset({"disable", "enable", "destroy", "abort", "activate", "validate"})


class Changes:
    """The successful or possibly successful changes of each version."""

    def __init__(self, ops: Sequence[Op]) -> None:
        self._found: dict[tuple[str, str, int], list[Op]] = {}
        for op in ops:
            if op.call in _OF_A_VERSION and op.outcome is not Outcome.REFUSED:
                self._found.setdefault((op.call, op.key, number(op.args.get("version"))), []).append(op)

    def of(self, call: str, key: str, version: int) -> Sequence[Op]:
        """Calls of this name on the version that took effect or may have done so."""
        return self._found.get((call, key, version), ())

    def maybe_after(self, change: Op, call: str) -> bool:
        """True if a call of this name on the same version may have taken effect after `change`."""
        version = number(change.args.get("version"))
        return any(latest(op) > change.start for op in self.of(call, change.key, version))


def latest(op: Op) -> float:
    """The last moment at which the operation can have taken effect; infinity if its outcome is unknown."""
    return math.inf if op.end is None or op.outcome is Outcome.UNKNOWN else op.end


def reported_version(op: Op) -> int:
    """The version or primary version in an answer, or 0."""
    return number(op.answer.get("primary") or op.answer.get("version"))


def acknowledged(ops: Sequence[Op]) -> list[tuple[float, str, int]]:
    """Primary versions acknowledged to callers, as (time, key, version) in order of time."""
    return sorted(
        (op.end, op.key, reported_version(op))
        for op in ops
        if op.outcome is Outcome.OK and op.end is not None and op.call in ("create", "rotate", "activate")
    )
