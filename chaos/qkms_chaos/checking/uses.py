"""Checks uses of versions: enabled ones decrypt, and disabled ones are no longer used. Pure.

A change may take effect at any moment of its call, and one with an unknown outcome at any later time. Only
definite violations are reported.
"""

from collections.abc import Iterator, Sequence

from qkms_chaos.checking.effects import Changes, latest
from qkms_chaos.checking.history import Op, Outcome, by_key
from qkms_chaos.checking.key_model import LINEARIZABLE, number

_ENDINGS = ("disable", "destroy", "abort")


def revoked(ops: Sequence[Op], max_staleness_s: float) -> list[str]:
    """No call uses a version after its end or disabling, apart from calls within their bound.

    The bound counts from the acknowledgement to the start of the call. It is the one requested by the call,
    otherwise the key's `max_staleness_s`. STALE_OK has no bound.
    """
    found = []
    for _, own in by_key(list(ops)).items():
        since = _ended(own, Changes(own))
        for op in own:
            version = _used(op)
            bound_s = _bound_s(op, max_staleness_s)
            if op.outcome is Outcome.OK and version in since and bound_s is not None:
                late = op.start - since[version]
                if late > bound_s:
                    found.append(f"used {late:.3f} s after it was disabled, the bound is {bound_s:g} s: {op}")
    return found


def plaintexts(ops: Sequence[Op]) -> list[str]:
    """Every decryption returns the original plaintext."""
    return [
        f"decryption returned a different plaintext: {op}"
        for op in ops
        if op.call == "decrypt"
        and op.outcome is Outcome.OK
        and op.answer.get("fingerprint") != op.args.get("fingerprint")
    ]


def decryptable(ops: Sequence[Op], max_staleness_s: float) -> list[str]:
    """No decryption is refused because of its version unless that version may be disabled or destroyed.

    A node may refuse based on a state up to `max_staleness_s` old.
    """
    found = []
    changes = Changes(ops)
    for key, own in by_key(list(ops)).items():
        for op in own:
            if op.call != "decrypt" or op.outcome is not Outcome.REFUSED or not op.reason.startswith("VERSION_"):
                continue
            why = [end for name in _ENDINGS for end in changes.of(name, key, _used(op))]
            if not any(_may_stand(end, op, changes, max_staleness_s) for end in why):
                found.append(f"refused a version that nobody had disabled: {op}")
    return found


def _used(op: Op) -> int:
    match op.call:
        case "decrypt":
            return number(op.args.get("version"))
        case "encrypt":
            return number(op.answer.get("version"))
        case _:
            return 0


def _bound_s(op: Op, max_staleness_s: float) -> float | None:
    match op.args.get("level"):
        case None:
            return max_staleness_s
        case "bounded":
            bound_ms = op.args.get("bound_ms")
            return bound_ms / 1000 if isinstance(bound_ms, int | float) else max_staleness_s
        case level:
            return 0.0 if level == LINEARIZABLE else None


def _ended(own: Sequence[Op], changes: Changes) -> dict[int, float]:
    """The time at which the end of each version, or its lasting disabling, was acknowledged."""
    since: dict[int, float] = {}
    for op in own:
        if op.call in _ENDINGS and op.outcome is Outcome.OK and op.end is not None:
            version = number(op.args.get("version"))
            if op.call != "disable" or not changes.maybe_after(op, "enable"):
                since[version] = min(op.end, since.get(version, op.end))
    return since


def _may_stand(end: Op, use: Op, changes: Changes, max_staleness_s: float) -> bool:
    """True if this change may still have been in force when the use was refused."""
    if end.start > (use.end or use.start):
        return False
    return end.call != "disable" or not any(_undone(end, use, changes, max_staleness_s))


def _undone(end: Op, use: Op, changes: Changes, max_staleness_s: float) -> Iterator[bool]:
    for op in changes.of("enable", end.key, _used(use)):
        certain = op.outcome is Outcome.OK and latest(op) < use.start - max_staleness_s
        yield certain and op.start > latest(end)
