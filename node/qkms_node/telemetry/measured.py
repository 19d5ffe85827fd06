"""Wraps a replica to count and time the calls to it."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from qkms_node.consensus.model.change_rules import Change
from qkms_node.consensus.model.configuration import Configuration
from qkms_node.consensus.model.fence import Fence
from qkms_node.consensus.model.replica import ConsensusError, NoteListener, Replica, ReplicaStatus
from qkms_node.telemetry.metrics import Metrics
from qkms_node.telemetry.traces import Spans


class MeasuredReplica:
    """A `Replica` that delegates to another and measures the calls."""

    def __init__(self, inner: Replica, metrics: Metrics, spans: Spans) -> None:
        self._inner = inner
        self._metrics = metrics
        self._spans = spans

    async def start(self) -> None:
        """See Replica.start."""
        await self._inner.start()

    async def stop(self) -> None:
        """See Replica.stop."""
        await self._inner.stop()

    async def wait_fatal(self) -> BaseException:
        """See Replica.wait_fatal."""
        return await self._inner.wait_fatal()

    async def propose(self, command: bytes, timeout_s: float) -> bytes:
        """See Replica.propose; counted and timed."""
        with self._proposal("propose"):
            return await self._inner.propose(command, timeout_s)

    async def change_members(self, change: Change, timeout_s: float) -> Configuration:
        """See Replica.change_members; counted and timed as a proposal."""
        with self._proposal("change_members"):
            return await self._inner.change_members(change, timeout_s)

    async def read_barrier(self, timeout_s: float) -> int:
        """See Replica.read_barrier; counted and timed."""
        begun = time.perf_counter()
        outcome = "cancelled"
        try:
            with self._spans.part("read_barrier"):
                index = await self._inner.read_barrier(timeout_s)
            outcome = "confirmed"
        except ConsensusError as error:
            outcome = error.code
            raise
        finally:
            self._metrics.passed_barrier(outcome, time.perf_counter() - begun)
        return index

    async def transfer_leadership(self, target: str | None, timeout_s: float) -> bool:
        """See Replica.transfer_leadership."""
        return await self._inner.transfer_leadership(target, timeout_s)

    def exclude_successors(self, ids: frozenset[str]) -> None:
        """See Replica.exclude_successors."""
        self._inner.exclude_successors(ids)

    def request_snapshot(self, index: int) -> None:
        """See Replica.request_snapshot."""
        self._inner.request_snapshot(index)

    def trust_witness(self, witness: str) -> None:
        """See Replica.trust_witness."""
        self._inner.trust_witness(witness)

    def exempt_from_link_keys(self, peers: frozenset[str]) -> None:
        """See Replica.exempt_from_link_keys."""
        self._inner.exempt_from_link_keys(peers)

    def send_note(self, peer: str, data: bytes) -> None:
        """See Replica.send_note."""
        self._inner.send_note(peer, data)

    def listen_for_notes(self, listener: NoteListener) -> None:
        """See Replica.listen_for_notes."""
        self._inner.listen_for_notes(listener)

    def set_fence(self, fence: Fence) -> None:
        """See Replica.set_fence."""
        self._inner.set_fence(fence)

    def forbid_bootstrap(self) -> None:
        """See Replica.forbid_bootstrap."""
        self._inner.forbid_bootstrap()

    def status(self) -> ReplicaStatus:
        """See Replica.status."""
        return self._inner.status()

    @contextmanager
    def _proposal(self, name: str) -> Iterator[None]:
        begun = time.perf_counter()
        outcome = "cancelled"
        try:
            with self._spans.part(name):
                yield
            outcome = "committed"
        except ConsensusError as error:
            outcome = error.code
            raise
        finally:
            self._metrics.proposed(outcome, time.perf_counter() - begun)
