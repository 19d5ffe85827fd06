"""The rule that moves imported versions from before cluster version 13 to the salted form (`keys.hierarchy.salt`).

A version stays under its root epoch, and keeps its material. The rule also replaces the marks of compromises, to
salt them or to move their salts to the active epoch.
"""

from msgspec.structs import replace

from qkms_node.ledger.commands import Outcome, SaltedMark, SaltedVersion, SaltVersions
from qkms_node.ledger.keys.conditions import PROPOSAL_STALE
from qkms_node.ledger.keys.copies import name_mark
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import Refusal, State

REPLACED_BYTES = 12
"""How many leading bytes of the old wrapped material a command quotes. They are random, so they identify it."""


def count_unsalted(state: State) -> int:
    """Counts the versions and marks of compromises that have no salt, so that their material can be guessed at.

    The check value of such a record lets anyone test whether a guess is right.
    """
    return state.versions.counts["unsalted"].total() + state.compromises.counts["unsalted"].total()


@applies(SaltVersions)
def salt_versions(state: State, command: SaltVersions) -> Outcome:
    """Replaces all versions and marks or none, so that copies keep equal check values."""
    versions = [(item, _find_version(state, item)) for item in command.versions]
    marks = {_find_mark(state, item): item for item in command.marks}
    for item, version in versions:
        salted = replace(version, wrapped=item.wrapped, check_value=item.check_value)
        state.versions[item.key_id, item.version] = salted.with_hmac_key(item.hmac_key)
    for name, new in marks.items():
        mark = replace(state.compromises.pop(name), epoch=new.epoch, wrapped=new.salt, check_value=new.check_value)
        state.compromises[name_mark(new.key_id, mark)] = mark
    changed = bool(versions or marks)
    return Outcome(state.revision + changed, changed=changed)


def _find_version(state: State, item: SaltedVersion) -> VersionRecord:
    version = state.versions.get((item.key_id, item.version))
    if version is None or version.wrapped[:REPLACED_BYTES] != item.replaces:
        raise Refusal(PROPOSAL_STALE, f"keys/{item.key_id}/versions/{item.version} has changed")
    return version


def _find_mark(state: State, item: SaltedMark) -> str:
    """Returns the name of the mark that `item` replaces, or refuses with PROPOSAL_STALE.

    A mark's name contains its old check value, which must stay out of the log. So the command describes the mark
    by its other fields.
    """
    wanted = item.create_ms, item.compromise_ms, item.replaces, item.epoch
    for name in state.compromises.after("", f"{item.key_id}~{item.version}~"):
        mark = state.compromises[name]
        found = mark.create_ms, mark.compromise_ms, mark.wrapped[:REPLACED_BYTES], state.active_epoch
        if mark.check_value and found == wanted:
            return name
    raise Refusal(
        PROPOSAL_STALE, f"the mark of keys/{item.key_id}/versions/{item.version} or the root has changed"
    )
