"""A single-member replica in memory, for tests of services; never use it in a cluster.

It applies each proposal immediately, in order of arrival, and has no journal, no peers and no durability. It
keeps the promises of `Replica` as far as one member can. `cut` makes it behave like a member without a quorum.
"""

import asyncio
import time

from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.fence import Fence
from qkms_node.consensus.model.replica import (
    ChangeRefused,
    NoQuorum,
    NoteListener,
    ReplicaStatus,
    Role,
    StateMachine,
)


class LocalReplica:
    """A `Replica` that forms its own quorum until it is cut off."""

    def __init__(self, node_id: str, machine: StateMachine) -> None:
        self._node_id = node_id
        self._machine = machine
        self._index = 0
        self._cut_s: float | None = None
        self.ahead_ms = 0
        self.disk_problem = ""
        self.clock_problem = ""

    def now_ms(self) -> int:
        """Returns the time that entries get, which is `ahead_ms` after the real one."""
        return time.time_ns() // 1_000_000 + self.ahead_ms

    def cut(self) -> None:
        """Takes the quorum away; staleness grows from now on."""
        self._cut_s = time.monotonic()

    def heal(self) -> None:
        """Restores the quorum."""
        self._cut_s = None

    async def start(self) -> None:
        """Does nothing: there is nothing to load or bind."""

    async def stop(self) -> None:
        """Does nothing."""

    async def wait_fatal(self) -> BaseException:
        """Never returns: this replica cannot fail by itself."""
        await asyncio.Event().wait()
        raise AssertionError

    async def propose(self, command: bytes, timeout_s: float) -> bytes:
        """Applies `command`. Raises NoQuorum while cut off."""
        self._require_quorum()
        self._index += 1
        return self._machine.apply(self._index, self.now_ms(), command)

    async def read_barrier(self, timeout_s: float) -> int:
        """Returns the applied index. Raises NoQuorum while cut off."""
        self._require_quorum()
        return self._index

    async def change_members(self, change: Change, timeout_s: float) -> Configuration:
        """Raises ChangeRefused: an in-memory cluster has one member."""
        raise ChangeRefused("this node runs in memory; no other member can join it")

    async def transfer_leadership(self, target: str | None, timeout_s: float) -> bool:
        """Returns False: there is no other member."""
        return False

    def exclude_successors(self, ids: frozenset[str]) -> None:
        """Does nothing: there is no other member."""

    def request_snapshot(self, index: int) -> None:
        """Does nothing: there is no log."""

    def trust_witness(self, witness: str) -> None:
        """Does nothing: there is no other member."""

    def exempt_from_link_keys(self, peers: frozenset[str]) -> None:
        """Does nothing: there is no other member."""

    def send_note(self, peer: str, data: bytes) -> None:
        """Does nothing: there is no other member."""

    def listen_for_notes(self, listener: NoteListener) -> None:
        """Does nothing: there is no other member."""

    def set_fence(self, fence: Fence) -> None:
        """Does nothing: there is no other member."""

    def forbid_bootstrap(self) -> None:
        """Does nothing: this replica never waits for a leader."""

    def status(self) -> ReplicaStatus:
        """Reports a leader, or a follower while cut off."""
        cut = self._cut_s is not None
        return ReplicaStatus(
            role=Role.FOLLOWER if cut else Role.LEADER,
            term=1,
            leader_id=None if cut else self._node_id,
            commit_index=self._index,
            applied_index=self._index,
            staleness_s=time.monotonic() - self._cut_s if self._cut_s is not None else 0.0,
            connected=frozenset(),
            configuration=Configuration({self._node_id: "in-memory:0"}),
            disk_problem=self.disk_problem,
            clock_problem=self.clock_problem,
        )

    def _require_quorum(self) -> None:
        if self._cut_s is not None:
            raise NoQuorum(f"node {self._node_id} is cut off from the quorum")
