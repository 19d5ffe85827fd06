"""Handles the versions from a survivor's last log entries, which may never have been committed.

Suppose that the survivor's log ends with a rotation to version 4. If that entry was committed, clients may have
encrypted data with the version, so it must be kept. If it was not, the lost majority may have made another version
4. So such a *doubtful* version is kept, but must not go on protecting new data under a number that may have two
meanings.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.protection import is_fixed
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.keys.rules import with_next_rotation
from qkms_node.ledger.keys.transitions import Step
from qkms_node.ledger.keys.versions import end_staging, require_transition
from qkms_node.ledger.state import State


class Doubtful(NamedTuple):
    """A doubtful version. `remedy` tells the operator what happens to it, or what to do about it."""

    key_id: str
    number: int
    remedy: str


def list_doubtful(commands: Iterable[c.AnyCommand]) -> Iterator[Doubtful]:
    """Yields the versions that these possibly uncommitted commands add.

    The creation of a KMIP object is left out. Its id is random, so the lost history cannot have used it too.
    """
    for command in commands:
        match command:
            case c.CreateKey(new=c.NewVersion() as new) if not command.kmip:
                yield Doubtful(command.key_id, new.version, "the cluster rotates its key")
            case c.RotateKey():
                yield Doubtful(command.key_id, command.new.version, "the cluster rotates its key")
            case c.StageVersion() | c.ImportVersion() | c.StagePartnerVersion():
                yield Doubtful(command.key_id, command.new.version, "it is disabled; if it is active, replace it")
            case c.ImportKey():
                for each in command.versions:
                    yield Doubtful(command.key_id, each.version, "imported; check it, or import a new version")


def set_aside(state: State, key_id: str, number: int) -> None:
    """Keeps a doubtful version from protecting new data.

    A staged version is suspended, so that it cannot become primary. For a primary version, this requests a
    rotation, unless the version is imported or the key is shared with a partner. KMIP objects are left alone.
    """
    key = state.keys.get(key_id)
    version = state.versions.get((key_id, number))
    if key is None or version is None or is_fixed(key):
        return
    if version.state is VersionState.PRE_ACTIVATION:
        suspended = require_transition(key, version, Step.SET_ASIDE)
        state.versions[key_id, number] = replace(version, state=suspended, activate_ms=version.create_ms)
        key = end_staging(state, key, version)
    elif key.primary == number and version.grade is not Grade.IMPORTED and not key.partner_id:
        key = replace(key, requested_ms=state.time_ms)
    state.keys[key_id] = replace(with_next_rotation(state, key), revision=state.revision + 1)
