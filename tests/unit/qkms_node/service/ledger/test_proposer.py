"""Authorisation uses this node's ledger, which must not date from before a long partition."""

import dataclasses
from typing import Any

import pytest

from ledgers.ledger_world import request
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.consensus.model.replica import ReplicaStatus
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.service.ledger.proposer import Proposer


class Machine:
    """Counts applied commands."""

    applied = 0

    def apply(self, index: int, time_ms: int, command: bytes) -> bytes:
        self.applied += 1
        return c.encode_outcome(c.Outcome(index, changed=True))

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Any) -> Any:
        raise NotImplementedError


class Healed(LocalReplica):
    """A replica that has regained its quorum and catches up at its next barrier."""

    def __init__(self, machine: Machine, staleness_s: float | None) -> None:
        super().__init__("node-1", machine)
        self._behind_s = staleness_s

    def status(self) -> ReplicaStatus:
        return dataclasses.replace(super().status(), staleness_s=self._behind_s)

    async def read_barrier(self, timeout_s: float) -> int:
        index = await super().read_barrier(timeout_s)
        self._behind_s = 0.0
        return index


@pytest.mark.parametrize("staleness_s", [30.1, None])
async def test_a_mutation_authorised_on_an_old_ledger_is_not_proposed(staleness_s: float | None) -> None:
    machine = Machine()
    proposer = Proposer(Healed(machine, staleness_s), 1.0, decided_within_s=30.0)
    with pytest.raises(QkmsError) as caught:
        await proposer.execute(c.RequestRoot(request(), 0))
    assert (caught.value.code, machine.applied) == ("NOT_COMMITTED", 0)
    assert (await proposer.execute(c.RequestRoot(request(), 0))).changed, "the repeated call is authorised again"


async def test_proposals_of_the_node_itself_need_no_authorisation() -> None:
    machine = Machine()
    assert (await Proposer(Healed(machine, None), 1.0).execute(c.AdvanceTime())).changed


async def test_a_node_that_is_still_cut_off_says_so() -> None:
    replica = Healed(Machine(), 99.0)
    replica.cut()
    with pytest.raises(QkmsError) as caught:
        await Proposer(replica, 1.0).execute(c.RequestRoot(request(), 0))
    assert caught.value.code == "NO_QUORUM"
