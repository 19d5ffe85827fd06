"""Start ids, which reveal that a member's disk was reverted to an earlier image.

Each start gets an id, which the member stores and sends to its peers; they store the latest one of each member.
If a peer knows an id that is missing here, and this member has not caught up since, the peer has seen it with a
newer disk. This cannot be detected if no remaining peer has seen that start, or if the machine's memory is
reverted too.
"""

import secrets
import time
from pathlib import Path

import msgspec

from qkms_node.consensus.model.files import store
from qkms_qkd.unreadable import UNREADABLE

_FILE = "starts"
KEPT = 100


class _Kept(msgspec.Struct):
    """The content of the file of start ids.

    Attributes:
        own: The ids of this member's latest starts, including every start since `whole_ns`.
        whole_ns: When this member was last known to hold every committed entry.
        peers: The id of the latest known start of each other member.
    """

    own: list[bytes] = []
    whole_ns: int = 0
    peers: dict[str, bytes] = {}


class Starts:
    """Stored durably in `folder`. A start id has 16 bytes: this machine's clock and random bytes."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / _FILE
        try:
            self._kept = msgspec.msgpack.decode(self._path.read_bytes(), type=_Kept)
        except (FileNotFoundError, *UNREADABLE):
            self._kept = _Kept()
        self.latest = time.time_ns().to_bytes(8, "big") + secrets.token_bytes(8)
        self._kept.own.append(self.latest)
        self._settled = False
        self.whole = False
        self._write()

    def include(self, start: bytes) -> bool:
        """Returns True if this disk is at least as new as `start`, a start of this member that a peer has seen.

        That is so if the disk has the id, or has held every committed entry since then. An empty `start` means
        that the peer has seen none, and gives True.
        """
        return not start or start in self._kept.own or _time_ns(start) <= self._kept.whole_ns

    def of(self, peer: str) -> bytes:
        """Returns the latest known start of another member; empty if there is none."""
        return self._kept.peers.get(peer, b"")

    def met(self, peer: str, start: bytes) -> None:
        """Stores another member's latest start. Raises DiskFault."""
        if self._kept.peers.get(peer) != start:
            self._kept.peers[peer] = start
            self._write()

    def settle(self) -> None:
        """Drops old start ids, once the durable log holds every committed entry.

        `include` then recognizes a dropped id by its time, which is before `whole_ns`. That fails for a start at
        which the clock was ahead, once the clock has been set back. So ids that are dated in the future are kept.
        The latest KEPT ids are kept in any case, because the clock may still be ahead now.
        """
        if self.whole and not self._settled:
            now = time.time_ns()
            old, latest = self._kept.own[:-KEPT], self._kept.own[-KEPT:]
            self._kept.own = [start for start in old if _time_ns(start) > now] + latest
            self._kept.whole_ns = now
            self._settled = True
            self._write()

    def _write(self) -> None:
        store(self._path, msgspec.msgpack.encode(self._kept))


def _time_ns(start: bytes) -> int:
    return int.from_bytes(start[:8], "big")
