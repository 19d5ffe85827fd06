"""Free disk space: members tell each other when they run low, so that one with enough space leads."""

from collections.abc import Callable

from qkms_node.consensus.model.messages import DiskStatus
from qkms_node.consensus.raft.core import Core

_CHECK_EVERY_S = 1.0
_EARLY = 4  # multiple of the floor below which a disk counts as low
_MIB = 1024 * 1024


class DiskSpace:
    """Watches the free space on the journal's disk, which the function `free_bytes` returns.

    While `full` is set, the space is below the floor, and this member refuses proposals if it leads.
    """

    def __init__(self, core: Core, free_bytes: Callable[[], int]) -> None:
        self._core = core
        self._free_bytes = free_bytes
        self.short_peers: set[str] = set()
        self._check_at = float("-inf")
        self.full = False
        self.is_short = False
        self.free = 0

    def step(self) -> None:
        """Checks the disk once a second and announces changes."""
        now = self._core.now()
        if now < self._check_at:
            return
        self._check_at = now + _CHECK_EVERY_S
        floor = self._core.limits.free_floor_bytes
        self.free = self._free_bytes()
        if self.full != (self.free < floor):
            self.full = not self.full
            self._core.report("consensus.disk_full" if self.full else "consensus.disk_not_full", free=self.free)
        if self.is_short != (self.free < _EARLY * floor):
            self.is_short = not self.is_short
            self._core.report(
                "consensus.disk_low" if self.is_short else "consensus.disk_recovered", free=self.free
            )
            for peer in sorted(self._core.connected):
                self.announce_to(peer)

    def announce_to(self, peer: str) -> None:
        """Tells `peer` whether this member's disk is low on space."""
        self._core.send(peer, DiskStatus(self.is_short))

    def heard(self, peer: str, message: DiskStatus) -> None:
        (self.short_peers.add if message.is_short else self.short_peers.discard)(peer)

    @property
    def problem(self) -> str:
        """The warning for the operator; empty if the disk has enough space."""
        if not self.is_short:
            return ""
        floor = self._core.limits.free_floor_bytes // _MIB
        effect = "it refuses writes" if self.full else f"it will refuse writes below {floor} MiB"
        problem = f"this node's data disk has only {self.free // _MIB} MiB left"
        return f"{problem}. While it is the leader, {effect}, so free space there"
