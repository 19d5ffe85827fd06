"""Checks the members: all nodes agree at the end, and members change one step at a time. Pure.

A history does not contain the initial members; they follow from the lists that nodes report at the end.
"""

from collections.abc import Mapping, Sequence

from qkms_chaos.checking.effects import latest
from qkms_chaos.checking.history import Op, Outcome, by_process
from qkms_chaos.checking.key_model import LINEARIZABLE, number

LEARNER, VOTER = 1, 2
"""Role numbers used in events."""


def agreed(ops: Sequence[Op]) -> list[str]:
    """All nodes report the same members and roles, and each member acts in its role."""
    reports = [op for op in ops if op.call == "members" and op.outcome is Outcome.OK]
    found = [
        f"{op.node} says that {member} is {part}"
        for op in reports
        for member, part in op.answer.items()
        if len(set(str(part).split(" acts "))) > 1
    ]
    by_node = {op.node: dict(sorted(op.answer.items())) for op in reports}
    if len({str(members) for members in by_node.values()}) > 1:
        found.append(f"the nodes report different members: {by_node}")
    return found


def acknowledged(ops: Sequence[Op]) -> list[str]:
    """Members that were added are present at the end, as voters once promoted; removed ones are absent."""
    last = _last(ops)
    found = []
    for op in (op for op in ops if op.call == "members" and op.outcome is Outcome.OK):
        for member, change in last.items():
            part = str(op.answer.get(member) or "")
            if change.call == "remove" and part:
                found.append(f"{op.node} says that {member} is {part}: {change}")
            elif change.call == "add" and not part:
                found.append(f"{op.node} does not list {member}: {change}")
            elif change.call == "promote" and not part.startswith("VOTER"):
                found.append(f"{op.node} says that {member} is {part or 'no member'}: {change}")
    return found


def steps(ops: Sequence[Op]) -> list[str]:
    """Watches report a new member as a learner first, then as a voter."""
    found = []
    added = {op.key: op.start for op in ops if op.call == "add"}
    for process, own in by_process(list(ops)):
        learned: set[str] = set()
        for op in own:
            if op.call != "event" or op.answer.get("type") != "MEMBER_CHANGED":
                continue
            member = op.key.removeprefix("members/")
            part = number(op.answer.get("state"))
            if part == LEARNER:
                learned.add(member)
            elif part == VOTER and own[0].start < added.get(member, 0.0) and member not in learned:
                found.append(f"{process} saw {member} become a voter without having been a learner: {op}")
    return found


def gone(ops: Sequence[Op]) -> list[str]:
    """No member gives a linearizable answer to a call that began after its removal."""
    out = {member: latest(op) for member, op in _last(ops).items() if op.call == "remove"}
    return [
        f"{op.node} answered after its removal: {op}"
        for op in ops
        if op.node in out and op.start > out[op.node] and op.outcome is Outcome.OK
        if op.answer.get("level") == LINEARIZABLE
    ]


def _last(ops: Sequence[Op]) -> Mapping[str, Op]:
    """The last change of each member whose changes all have a known outcome."""
    found: dict[str, Op] = {}
    unclear = set()
    for op in sorted(ops, key=lambda op: op.start):
        if op.call not in ("add", "promote", "remove"):
            continue
        if op.outcome is Outcome.UNKNOWN:
            unclear.add(op.key)
        elif op.outcome is Outcome.OK:
            found[op.key] = op
    return {member: op for member, op in found.items() if member not in unclear}
