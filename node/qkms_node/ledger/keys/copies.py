"""Finds the copies of a version: a key restored from a backup shares versions with deleted keys of its name.

Check values are bound to name and number, so a copy under another name or number is not recognized. Copies
have equal check values because they share their salt (`service.keys.salts`).
"""

import hashlib
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from qkms_node.keys.hierarchy.salt import WRAPPED_SALT_BYTES, is_salted
from qkms_node.ledger.commands import ImportedVersion
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.state import State


def is_copy(known: VersionRecord, other: VersionRecord | ImportedVersion) -> bool:
    """Returns whether two versions with the same number have the same material.

    A destroyed version no longer has a check value. The times of creation are then compared instead, because a
    backup preserves them.
    """
    if known.check_value:
        return known.check_value == other.check_value
    return known.create_ms == other.create_ms


def list_namesakes(state: State, key_id: str, number: int) -> list[tuple[str | None, VersionRecord]]:
    """Returns all versions with this key id and number, which may be copies of each other.

    They belong to the current key or to discarded keys of that name, and each comes with the id under which its
    key is stored. The mark of an erased, compromised version comes with None.
    """
    holders = (key_id, *state.keys.after("", f"{key_id}~"))
    versions = [(each, state.versions[each, number]) for each in holders if (each, number) in state.versions]
    marks = state.compromises.after("", f"{key_id}~{number}~")
    return [*versions, *((None, state.compromises[name]) for name in marks)]


def digest_salts(state: State, key_id: str, numbers: Iterable[int]) -> bytes:
    """Returns a digest of the salted check values that namesakes of these versions have.

    An imported copy must reuse the salt of its namesake. If this digest has changed since a proposer chose its
    salts, the proposer may have missed a copy.
    """
    checks = {version.check_value for number in numbers for _, version in list_namesakes(state, key_id, number)}
    return hashlib.sha256(b"".join(sorted(filter(is_salted, checks)))).digest()


def iterate_compromised(state: State, key_id: str) -> Iterator[VersionRecord]:
    """Yields the compromised versions of every key that has had this name: current, discarded or erased."""
    for each in (key_id, *state.keys.after("", f"{key_id}~")):
        for number in iterate_numbers(state, each):
            if (version := state.versions[each, number]).compromise_ms:
                yield version
    for name in state.compromises.after("", f"{key_id}~"):
        yield state.compromises[name]


def keep_compromise(state: State, key_id: str, version: VersionRecord) -> None:
    """Stores a *mark* for a compromised version of a key that is being erased.

    Backups of the version remain, and the mark lets the ledger recognize it if it comes back. A mark is the
    version's record without its material. Its `wrapped` holds only the wrapped salt, if the version has one.
    """
    salt = version.wrapped[-WRAPPED_SALT_BYTES:] if is_salted(version.check_value) else b""
    state.compromises[name_mark(key_id, version)] = replace(version, wrapped=salt, public_key=b"", staging=None)


def name_mark(key_id: str, version: VersionRecord) -> str:
    """The name of a version in `State.compromises`."""
    return f"{key_id}~{version.version}~{version.check_value.hex() or version.create_ms}"
