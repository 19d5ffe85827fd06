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
    """Whether two versions of one number have the same material.

    A destroyed version has no check value any more, but a backup keeps the time of its creation.
    """
    if known.check_value:
        return known.check_value == other.check_value
    return known.create_ms == other.create_ms


def list_namesakes(state: State, key_id: str, number: int) -> list[tuple[str | None, VersionRecord]]:
    """The versions that may be copies, each with the id of its key; None for the mark of an erased version."""
    holders = (key_id, *state.keys.after("", f"{key_id}~"))
    versions = [(each, state.versions[each, number]) for each in holders if (each, number) in state.versions]
    marks = state.compromises.after("", f"{key_id}~{number}~")
    return [*versions, *((None, state.compromises[name]) for name in marks)]


def digest_salts(state: State, key_id: str, numbers: Iterable[int]) -> bytes:
    """Changes with the salts that versions of these numbers may have to share."""
    checks = {version.check_value for number in numbers for _, version in list_namesakes(state, key_id, number)}
    return hashlib.sha256(b"".join(sorted(filter(is_salted, checks)))).digest()


def iterate_compromised(state: State, key_id: str) -> Iterator[VersionRecord]:
    """Yields the compromised versions of the key of this name, and of the discarded and erased ones."""
    for each in (key_id, *state.keys.after("", f"{key_id}~")):
        for number in iterate_numbers(state, each):
            if (version := state.versions[each, number]).compromise_ms:
                yield version
    for name in state.compromises.after("", f"{key_id}~"):
        yield state.compromises[name]


def keep_compromise(state: State, key_id: str, version: VersionRecord) -> None:
    """Remembers a compromised version of a key that is being erased, because its backups remain.

    The mark has no material. Its `wrapped` is only the salt, if the version has one.
    """
    salt = version.wrapped[-WRAPPED_SALT_BYTES:] if is_salted(version.check_value) else b""
    state.compromises[name_mark(key_id, version)] = replace(version, wrapped=salt, public_key=b"", staging=None)


def name_mark(key_id: str, version: VersionRecord) -> str:
    """The name of a version in `State.compromises`."""
    return f"{key_id}~{version.version}~{version.check_value.hex() or version.create_ms}"
