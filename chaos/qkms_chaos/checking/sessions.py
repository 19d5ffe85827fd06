"""Checks that no client sees a state older than one it has already seen or caused. Pure.

The SDK ensures this for answers whose consistency it chooses, the cluster for linearizable ones. Reads for which
the caller itself requested BOUNDED or STALE_OK may be older and are not checked.
"""

from collections.abc import Iterator, Sequence

from qkms_chaos.checking.effects import Changes, reported_version
from qkms_chaos.checking.history import Op, Outcome, by_process
from qkms_chaos.checking.key_model import number

_FREE = frozenset({"bounded", "stale_ok"})


def revisions(ops: Sequence[Op]) -> list[str]:
    """No answer comes from an earlier revision than one that the client has already seen."""
    found = []
    for process, own in by_process(list(ops)):
        seen = 0
        where = ""
        for op in _answered(own):
            revision = number(op.answer.get("revision"))
            if revision and revision < seen and op.args.get("level") not in _FREE:
                found.append(f"{process} got an answer from revision {revision} after it had seen {where}: {op}")
            if revision > seen:
                seen = revision
                where = f"{revision} at {op.node or 'a node'}"
    return found


def own_writes(ops: Sequence[Op]) -> list[str]:
    """A client sees the primary versions it created, and cannot use a version it disabled."""
    found: list[str] = []
    changes = Changes(ops)
    for _, own in by_process(list(ops)):
        made: dict[str, Op] = {}
        disabled: dict[tuple[str, int], Op] = {}
        for op in _answered(own):
            match op.call:
                case "create" | "rotate" | "activate":
                    if op.key not in made or reported_version(op) > reported_version(made[op.key]):
                        made[op.key] = op
                case "disable":
                    disabled[op.key, number(op.args.get("version"))] = op
                case "get" | "encrypt" | "decrypt" if op.args.get("level") not in _FREE:
                    found += _unseen(op, made, disabled, changes)
    return found


def _answered(ops: Sequence[Op]) -> Iterator[Op]:
    return (op for op in ops if op.outcome is Outcome.OK and op.end is not None)


def _unseen(op: Op, made: dict[str, Op], disabled: dict[tuple[str, int], Op], changes: Changes) -> Iterator[str]:
    own = made.get(op.key)
    if op.call != "decrypt" and own is not None and reported_version(op) < reported_version(own):
        created = reported_version(own)
        shown = reported_version(op)
        yield f"a client that had created version {created} was shown version {shown}: {op}"
    used = number(op.args.get("version") if op.call == "decrypt" else op.answer.get("version"))
    change = disabled.get((op.key, used))
    if op.call != "get" and change is not None and not changes.maybe_after(change, "enable"):
        yield f"a client used version {used} after disabling it: {op}"
