"""Models one key of the KMS as a sequential object: the effect and answer of each operation in turn. Pure.

Covers creation, rotation, staging, activation and abortion, disabling, enabling and destruction of versions, reads
and uses, and the memory of request ids, which answers a repeated request without a second effect. The rules of
`qkms_node.ledger` are written here independently, so that a wrong rule there is not repeated.

Does not cover operations that no load performs or no history shows: compromise, restoration, disabled and deleted
keys, rotation by period, evidence on staged versions and the waits before activation. Refusals for those reasons
are ignored.

To keep the number of states small, the model drops information that no answer can reveal: whether a version that
is no longer primary is suspended, unless an operation of the history depends on it (`Watched`), and request ids
that occur only once.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from qkms_chaos.checking.history import READS, Op, Outcome

LINEARIZABLE = "linearizable"
NO_KEY = "KEY_NOT_FOUND"
NO_VERSION = "VERSION_NOT_FOUND"
ILLEGAL = "ILLEGAL_TRANSITION"

_STATES_MATTER = frozenset({"destroy", "stage", "activate", "abort"})
_DECIDED_BY_STATE = {
    "create": {"KEY_EXISTS"},
    "rotate": {NO_KEY, "VERSION_CONFLICT", "ROTATION_PENDING"},
    "stage": {NO_KEY, "ROTATION_PENDING"},
    "activate": {NO_KEY, NO_VERSION, ILLEGAL},
    "abort": {NO_KEY, NO_VERSION, ILLEGAL},
    "disable": {NO_KEY, NO_VERSION, ILLEGAL},
    "enable": {NO_KEY, NO_VERSION, ILLEGAL},
    "destroy": {NO_KEY, NO_VERSION, ILLEGAL, "VERSION_IS_PRIMARY"},
    "get": {NO_KEY},
    "encrypt": {NO_KEY, "VERSION_DISABLED", "VERSION_DESTROYED"},
    "decrypt": {NO_KEY, NO_VERSION, "VERSION_STAGED", "VERSION_DISABLED", "VERSION_DESTROYED"},
}


class State(NamedTuple):
    """The state of a key in the model.

    Attributes:
        primary: The primary version, or 0 if the key does not exist.
        gone: The versions that are destroyed, scheduled for destruction, or aborted.
        done: The request ids that took effect. Each is there twice: alone, and paired with its answer.
    """

    primary: int = 0
    newest: int = 0
    staged: int = 0
    suspended: frozenset[int] = frozenset()
    gone: frozenset[int] = frozenset()
    aborted: frozenset[int] = frozenset()
    done: frozenset[str | tuple[str, int]] = frozenset()

    def __str__(self) -> str:
        if not self.primary:
            return "the key does not exist"
        more = f", {self.staged} staged" if self.staged else ""
        for word, versions in (("disabled", self.suspended), ("destroyed", self.gone)):
            more += f", {word}: {', '.join(map(str, sorted(versions)))}" if versions else ""
        return f"the primary version is {self.primary}, versions 1 to {self.newest}{more}"


class Call(NamedTuple):
    """An operation as seen by the model. `answered`: the version or primary in the answer, or 0.

    `fixed`: the outcome is known, so the operation must have a place in the order.
    """

    name: str
    version: int
    expected: int
    request_id: str
    answered: int
    refused: str
    fresh: bool
    """The answer states that this was not a repetition."""
    fixed: bool
    repeated: bool
    """Another operation has the same request id."""


class Watched(NamedTuple):
    """Versions whose state is still visible when they are no longer primary; `every`: all of them.

    `ids`: request ids for which later answers show whether they had taken effect.
    """

    versions: frozenset[int]
    ids: frozenset[str] = frozenset()
    every: bool = False


def calls(ops: Iterable[Op]) -> list[tuple[Op, Call]]:
    """Selects the operations on a key that constrain the order of its states, and converts them to calls.

    These are mutations, and reads and uses that are linearizable according to their answer or, if refused, their
    request. Refusals that do not depend on the key's state constrain nothing.
    """
    ops = list(ops)
    ids = Counter(op.args.get("request_id") for op in ops)
    return [(op, _call(op, ids[op.args.get("request_id")] > 1)) for op in ops if _constrains_order(op)]


def watched(of: Iterable[Call]) -> Watched:
    """Determines what the calls reveal of versions that are no longer primary."""
    of = list(of)
    seen = {call.version for call in of if call.name == "decrypt" or call.refused == ILLEGAL}
    ids = {call.request_id for call in of if call.repeated and (call.fresh or call.refused)}
    return Watched(frozenset(seen), frozenset(ids), any(call.name in _STATES_MATTER for call in of))


def step(state: State, call: Call, seen: Watched) -> State | None:
    """The state after the call if the call with this answer can come next; otherwise None."""
    if call.refused:
        return state if _refuses(state, call) else None
    if call.name in READS:
        return state if _reads(state, call) else None
    if _remembered(state, call):
        reported = not call.answered or (call.request_id, call.answered) in state.done
        return state if reported and not call.fresh else None
    after = _after(state, call, seen)
    if after is None or not call.repeated or _forgotten(state, call, seen):
        return after
    answer = call.request_id, call.answered or _expected_version(call.name, after)
    return after._replace(done=after.done | {call.request_id, answer})


def inert(state: State, call: Call, seen: Watched) -> bool:
    """True if the call changes nothing in this state or in any later one."""
    if call.refused or call.name in READS:
        return True
    return _remembered(state, call) or _forgotten(state, call, seen)


def _constrains_order(op: Op) -> bool:
    if op.outcome is Outcome.REFUSED:
        asked = op.call not in READS or op.args.get("level") == LINEARIZABLE
        return asked and op.reason in _DECIDED_BY_STATE.get(op.call, ())
    if op.call in READS:
        return op.outcome is Outcome.OK and op.end is not None and op.answer.get("level") == LINEARIZABLE
    return op.call in _DECIDED_BY_STATE


def _call(op: Op, repeated: bool) -> Call:
    reported = op.answer.get("version", op.answer.get("primary"))
    return Call(
        name=op.call,
        version=number(op.args.get("version")),
        expected=number(op.args.get("expected")),
        request_id=str(op.args.get("request_id")),
        answered=number(reported),
        refused=op.reason if op.outcome is Outcome.REFUSED else "",
        fresh=op.answer.get("replayed") is False,
        fixed=op.outcome is not Outcome.UNKNOWN and op.end is not None,
        repeated=repeated and op.args.get("request_id") is not None,
    )


def number(value: object) -> int:
    """The version number in a value, or 0."""
    return value if isinstance(value, int) else 0


def _remembered(state: State, call: Call) -> bool:
    return call.repeated and call.request_id in state.done


def _expected_version(name: str, state: State) -> int:
    return state.newest if name in ("create", "rotate", "stage") else state.primary if name == "activate" else 0


def _reads(state: State, call: Call) -> bool:
    if call.name == "decrypt":
        return _decrypts(state, call.version)
    usable = call.name == "get" or state.primary not in state.suspended | state.gone
    return state.primary > 0 and call.answered == state.primary and usable


def _decrypts(state: State, version: int) -> bool:
    closed = version == state.staged or version in state.suspended or version in state.gone
    return 1 <= version <= state.newest and not closed


def _refuses(state: State, call: Call) -> bool:
    if _remembered(state, call):
        return False
    exists = state.primary > 0
    version = call.version if call.name != "encrypt" else state.primary
    match call.refused:
        case "KEY_EXISTS":
            return exists
        case "KEY_NOT_FOUND":
            return not exists
        case "VERSION_CONFLICT":
            return exists and state.primary != call.expected
        case "ROTATION_PENDING":
            return state.staged > 0
        case "VERSION_NOT_FOUND":
            return exists and version > state.newest
        case "VERSION_STAGED":
            return exists and version == state.staged
        case "VERSION_DISABLED":
            return exists and version in state.suspended
        case "VERSION_DESTROYED":
            return version in state.gone
        case "VERSION_IS_PRIMARY":
            return version == state.primary and version not in state.suspended
        case _:
            return exists and version <= state.newest and not _legal(state, call.name, version)


def _legal(state: State, name: str, version: int) -> bool:
    match name:
        case "activate":
            return version in (state.staged, state.primary)
        case "abort":
            return version == state.staged or version in state.aborted
        case "destroy":
            return version != state.staged and version not in state.aborted
        case _:
            return version != state.staged and version not in state.gone


def _after(state: State, call: Call, seen: Watched) -> State | None:
    if call.name == "create":
        after = State(1, 1, done=state.done) if not state.primary else None
        return after if call.answered in (0, 1) else None
    if not state.primary:
        return None
    match call.name:
        case "rotate" | "stage":
            return _more(state, call, seen)
        case "activate":
            return _activated(state, call)
        case _:
            known = 1 <= call.version <= state.newest and _legal(state, call.name, call.version)
            return _changed(state, call, seen) if known else None


def _more(state: State, call: Call, seen: Watched) -> State | None:
    new = state.newest + 1
    if state.staged or call.answered not in (0, new):
        return None
    if call.name == "stage":
        return state._replace(newest=new, staged=new)
    if state.primary != call.expected:
        return None
    kept = state.suspended if _shows(state.primary, seen) else state.suspended - {state.primary}
    return state._replace(primary=new, newest=new, suspended=kept)


def _activated(state: State, call: Call) -> State | None:
    if call.answered not in (0, call.version) or not _legal(state, "activate", call.version):
        return None
    return state if call.version == state.primary else state._replace(primary=call.version, staged=0)


def _changed(state: State, call: Call, seen: Watched) -> State | None:
    version = call.version
    match call.name:
        case "disable" | "enable" if version < state.primary and not _shows(version, seen):
            return state  # no later answer can show the difference
        case "disable":
            return state._replace(suspended=state.suspended | {version})
        case "enable":
            return state._replace(suspended=state.suspended - {version})
        case "abort" if version == state.staged:
            return state._replace(staged=0, gone=state.gone | {version}, aborted=state.aborted | {version})
        case "destroy" if version == state.primary and version not in state.suspended:
            return None
        case "destroy":
            return state._replace(gone=state.gone | {version}, suspended=state.suspended - {version})
        case _:
            return state


def _forgotten(state: State, call: Call, seen: Watched) -> bool:
    """True if the call concerns a version whose state no later answer can reveal."""
    if call.name not in ("disable", "enable") or call.version >= state.primary or _shows(call.version, seen):
        return False
    return not call.repeated or call.request_id not in seen.ids


def _shows(version: int, seen: Watched) -> bool:
    return seen.every or version in seen.versions
