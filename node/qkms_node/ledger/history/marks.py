"""Keeps the random marks by which a cluster tells its backup files from a clone's (`qkms.branches`).

A mark changes nothing that a client can see, so it gets neither a revision nor an audit record.
"""

from qkms.audit import fields_of
from qkms.branches import MAX_FORKS, MAX_STARTS, Branch, Mark
from qkms_node.ledger.commands import MarkBranch, Outcome
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State


def read_branch(state: State) -> Branch:
    """Returns the branch that this ledger is on."""
    return Branch(tuple(sorted(state.branch_marks.values())))


@applies(MarkBranch)
def _mark_branch(state: State, command: MarkBranch) -> Outcome:
    marks = read_branch(state).marks
    if any(mark.id == command.mark_id for mark in marks):
        return Outcome(state.revision, note="already marked")
    alike = [mark for mark in marks if mark.is_fork == command.is_fork]
    if len(alike) >= (MAX_FORKS if command.is_fork else MAX_STARTS):
        del state.branch_marks[alike[0].number]
    number = marks[-1].number + 1 if marks else 1
    recent_revision, recent_ms = _find_first_change(state, command.since_ms)
    state.branch_marks[number] = Mark(
        number=number,
        id=command.mark_id,
        is_fork=command.is_fork,
        entry=state.index,
        revision=state.revision,
        recent_revision=recent_revision,
        recent_ms=recent_ms,
        time_ms=state.time_ms,
    )
    return Outcome(state.revision)


def _find_first_change(state: State, since_ms: int) -> tuple[int, int]:
    """Returns the revision and time of the first known change since a time, or else of the next change."""
    found = state.revision + 1, state.time_ms
    if state.rewinds:  # the ledger's time has gone back, so it does not order the changes
        return found
    for record in map(fields_of, reversed(state.audit)):
        if record["time_ms"] < since_ms:
            break
        found = record["revision"], record["time_ms"]
    return found
