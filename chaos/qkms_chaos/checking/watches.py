"""Checks that watches deliver every effect, in order of revision and once, even when resumed elsewhere. Pure.

The audit, which the history contains as stored on the nodes at the end, lists all effects. A resumed watch may
repeat events of the one before it, but none from before its token.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from qkms_chaos.checking.audit import Entry, entries
from qkms_chaos.checking.history import Op, Outcome, by_process
from qkms_chaos.checking.key_model import number

EVENT_COMMANDS = frozenset(
    {
        *("create_key", "rotate_key", "disable_version", "enable_version", "destroy_version"),
        *("stage_version", "activate_version", "abort_version", "add_member", "promote_member", "remove_member"),
    }
)
"""Audited commands that cause an event."""


@dataclass
class Watch:
    """One watch and its events since revision `after`. `resumed`: it continued an earlier watch."""

    process: str
    after: int
    resumed: bool
    events: list[Op] = field(default_factory=list)


def ordered(ops: Sequence[Op]) -> list[str]:
    """No watch goes back, repeats an event, or delivers one from before its start."""
    found = []
    for watch in _watches(ops):
        last = watch.after
        delivered = set[tuple[object, ...]]()
        for op in watch.events:
            revision = _revision(op)
            if revision <= watch.after:
                found.append(f"a watch that started after revision {watch.after} delivered an earlier event: {op}")
            elif revision < last:
                found.append(f"a watch delivered revision {revision} after {last}: {op}")
            if _identity(op) in delivered:
                found.append(f"a watch delivered an event twice: {op}")
            delivered.add(_identity(op))
            last = max(last, revision)
    return found


def complete(ops: Sequence[Op]) -> list[str]:
    """A client that keeps resuming its watch receives every effect since the start of its first watch."""
    effects = {(one.revision, _watched(one)) for one in _audited(ops) if one.method in EVENT_COMMANDS}
    chains = list(_chains(ops))
    everything = effects | {(_revision(op), op.key) for _, _, events in chains for op in events}
    found = [f"{op.process} never received the last event" for op in ops if _gave_up(op)]
    for process, after, events in chains:
        delivered = {(_revision(op), op.key) for op in events}
        until = max((revision for revision, _ in delivered), default=after)
        missing = sorted(one for one in everything - delivered if after < one[0] <= until)
        found += [
            f"{process} did not receive the event of {key} at revision {revision}" for revision, key in missing
        ]
    return found


def no_phantom_events(ops: Sequence[Op]) -> list[str]:
    """Every event about a key has an audited effect at the same revision."""
    effects = {one.revision for one in _audited(ops)}
    newest = max(effects, default=0)
    return [
        f"an event without an effect: {op}"
        for op in ops
        if op.call == "event" and op.answer.get("type") in _OF_KEYS and _revision(op) <= newest
        if _revision(op) not in effects
    ]


def unknown(ops: Sequence[Op]) -> str:
    """The reason why completeness cannot be checked; empty if it can, or if there were no watches."""
    watched = any(op.call == "watch" for op in ops)
    return "the history has no audit records" if watched and not any(op.call == "audited" for op in ops) else ""


_OF_KEYS = frozenset({"KEY_CREATED", "KEY_ROTATED", "VERSION_STATE_CHANGED", "KEY_UPDATED", "KEY_DELETED"})


def _watches(ops: Sequence[Op]) -> Iterator[Watch]:
    for process, own in by_process(list(ops)):
        watch: Watch | None = None
        for op in own:
            if op.call == "watch" and op.outcome is Outcome.OK:
                if watch is not None:
                    yield watch
                watch = Watch(process, number(op.answer.get("after")), op.args.get("resumed") is True)
            elif op.call == "event" and watch is not None:
                watch.events.append(op)
        if watch is not None:
            yield watch


def _chains(ops: Sequence[Op]) -> Iterator[tuple[str, int, list[Op]]]:
    """Watches resumed one after another, as (client, first revision, all events)."""
    chain: tuple[str, int, list[Op]] | None = None
    for watch in _watches(ops):
        if chain is not None and watch.resumed and watch.process == chain[0]:
            chain[2].extend(watch.events)
            continue
        if chain is not None:
            yield chain
        chain = watch.process, watch.after, list(watch.events)
    if chain is not None:
        yield chain


def _audited(ops: Sequence[Op]) -> set[Entry]:
    return {one for own in entries(ops).values() for one in own}


def _watched(entry: Entry) -> str:
    """The resource name used by events about this entry."""
    collection, _, name = entry.resource.partition("/")
    return f"members/{name}" if collection == "nodes" else name.partition("/")[0]


def _gave_up(op: Op) -> bool:
    return op.call == "watched" and op.outcome is Outcome.REFUSED


def _identity(op: Op) -> tuple[object, ...]:
    return op.key, *(op.answer.get(name) for name in ("revision", "type", "version", "state"))


def _revision(op: Op) -> int:
    return number(op.answer.get("revision"))
