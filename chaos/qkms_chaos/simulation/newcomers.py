"""Reads from simulated disks whether a cluster can take a lost or reverted disk (`consensus.journal.newcomer`)."""

from collections.abc import Iterable
from typing import Any

import msgspec

from qkms_chaos.simulation.disk import Disk


def is_newcomer(disk: Disk, went_back_to: int) -> bool:
    """True if a disk is new or was reverted, and its node has not caught up.

    `went_back_to`: `read_whole_ns` of the image that it was last reverted to; 0 if it never was.
    """
    marked = any(name.endswith("/journal/newcomer") for name in disk.names)
    return marked or not _read_starts(disk) or (went_back_to != 0 and went_back_to == read_whole_ns(disk))


def read_whole_ns(disk: Disk) -> int:
    """When the disk last held every committed entry."""
    return int(_read_starts(disk).get("whole_ns", 0))


def was_met(name: str, disk: Disk, others: Iterable[Disk]) -> bool:
    """True if all other nodes know the latest start of this one, so that they would notice a reverted disk."""
    latest = _read_starts(disk).get("own", [b""])[-1]
    return latest != b"" and all(_read_starts(other).get("peers", {}).get(name) == latest for other in others)


def _read_starts(disk: Disk) -> dict[str, Any]:
    files = [inode.data for name, inode in disk.names.items() if name.endswith("/journal/starts")]
    found: dict[str, Any] = msgspec.msgpack.decode(files[0]) if files else {}
    return found
