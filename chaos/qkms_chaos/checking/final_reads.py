"""Checks that all nodes agree once the faults are over, and that no acknowledged version is missing. Pure."""

from collections.abc import Mapping, Sequence

from qkms_chaos.checking.effects import acknowledged
from qkms_chaos.checking.history import Op, Outcome
from qkms_chaos.checking.key_model import number

END = "end@"


def durable(ops: Sequence[Op]) -> list[str]:
    """At the end all nodes return the same primary version of a key, no older than any acknowledged one."""
    newest: dict[str, int] = {}
    for _, key, version in acknowledged(ops):
        newest[key] = max(version, newest.get(key, 0))
    found = []
    for key, reads in _final_reads(ops).items():
        primaries = {op.node or op.process: number(op.answer.get("primary")) for op in reads}
        differ = {number(op.answer.get("primary")) for op in reads}
        if len(differ) > 1:
            found.append(f"the nodes differ on keys/{key}: {', '.join(f'{n}: {v}' for n, v in primaries.items())}")
        if min(differ) < newest.get(key, 0):
            found.append(
                f"version {newest[key]} of keys/{key} was acknowledged, but the last primary is {min(differ)}"
            )
    return found


def undecided_reason(ops: Sequence[Op]) -> str:
    """The reason why the final state is unknown; empty if it is known.

    There are no final reads, or a node did not return a key.
    """
    asked = {(op.process, op.key) for op in ops if op.process.startswith(END) and op.call == "get"}
    shown = {(op.process, key) for key, reads in _final_reads(ops).items() for op in reads}
    if not asked:
        return "there are no final reads"
    return ", ".join(f"{process} could not read keys/{key}" for process, key in sorted(asked - shown))


def _final_reads(ops: Sequence[Op]) -> Mapping[str, list[Op]]:
    found: dict[str, list[Op]] = {}
    for op in ops:
        if op.process.startswith(END) and op.call == "get" and op.outcome is Outcome.OK:
            found.setdefault(op.key, []).append(op)
    return found
