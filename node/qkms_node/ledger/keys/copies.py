"""Finds the copies of a version: a key restored from a backup shares versions with deleted keys of its name.

Check values are bound to name and number, so a copy under another name or number is not recognized.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from qkms_node.ledger.commands import ImportedVersion
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.state import State


def is_copy(known: VersionRecord, other: VersionRecord | ImportedVersion) -> bool:
    """Whether two versions of one number have the same material.

    A destroyed version has no check value any more, but a backup keeps the time of its creation.
    """
    if known.check_value:
        return known.check_value == other.check_value
    return known.create_ms == other.create_ms


def iterate_compromised(state: State, key_id: str) -> Iterator[VersionRecord]:
    """Yields the compromised versions of the key of this name, and of the discarded and erased ones."""
    for each in (key_id, *state.keys.after("", f"{key_id}~")):
        for number in iterate_numbers(state, each):
            if (version := state.versions[each, number]).compromise_ms:
                yield version
    for name in state.compromises.after("", f"{key_id}~"):
        yield state.compromises[name]


def keep_compromise(state: State, key_id: str, version: VersionRecord) -> None:
    """Remembers a compromised version of a key that is being erased, because its backups remain."""
    name = f"{key_id}~{version.version}~{version.check_value.hex() or version.create_ms}"
    state.compromises[name] = replace(version, wrapped=b"", public_key=b"", staging=None)
