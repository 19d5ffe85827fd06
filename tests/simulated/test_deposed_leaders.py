"""A leader that was replaced without noticing it reports true outcomes, and serves no stale read.

With unmodified PySyncObj (defect A), it commits its own tail when it is reconnected and reports success; then a
snapshot erases the tail.
"""

import asyncio
from functools import partial

import pytest
from msgspec.structs import replace

from qkms_node.assembly import wiring
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.proposals import REFUSED, Proposals, count_events, read_barrier, read_names, wait_for_successor

pytestmark = [pytest.mark.node, pytest.mark.slow]

SNAPSHOTS = {"snapshot_after_entries": 10, "keep_entries": 2}
LONG_TAIL = {"entry_bytes": 60, "entries_in_flight": 10_000, "window_messages": 10_000}
"""An entry for each command, and no limit on the uncommitted ones."""


def never_step_down(config):
    return replace(config, raft=replace(config.raft, leader_fallback_ms=3_600_000))


def reset_connections(sim, host):
    for other in sim.hosts:
        sim.network.reset(host.name, other)


def count_in_journal(host, text):
    return sum(data.count(text) for name, data in host.disk.image().items() if name.endswith(".journal"))


@pytest.mark.parametrize("reset", [False, True], ids=["late delivery", "reset"])
@pytest.mark.parametrize("limits", [{}, LONG_TAIL], ids=["short tail", "tail longer than the majority's log"])
@simulated(policy="pqc_only", configure=never_step_down, ready=False, **SNAPSHOTS)
async def test_a_cut_off_leader_acknowledges_nothing_and_no_write_is_lost(sim, limits, reset):
    sim.runtime.patch(wiring, "Limits", partial(wiring.Limits, **limits))
    await wait_for_root(sim)
    proposals = Proposals(sim)
    old = sim.leader
    installed = count_events(sim, old, "consensus.snapshot_installed")
    with sim.isolate(old.name):
        doomed = asyncio.gather(*(proposals.propose(old, f"doomed-{n}", 0.5) for n in range(60)))
        waiting = asyncio.gather(*(proposals.propose(old, f"waiting-{n}", 30) for n in range(10)))
        assert "OUTCOME_UNKNOWN" in await doomed
        assert set(await doomed) <= {"OUTCOME_UNKNOWN", *REFUSED}
        assert count_in_journal(old, b"doomed-59")
        successor = await wait_for_successor(sim, old)
        for n in range(30):
            assert await proposals.propose(successor, f"majority-{n}") == "OK"
        assert old.leads
        assert not waiting.done()
        if reset:
            reset_connections(sim, old)
    await waiting
    await proposals.check()
    assert not [name for name in proposals.applied if name.startswith("doomed")]
    if reset:  # otherwise, the successor's entries may all be waiting in the connection
        assert count_events(sim, old, "consensus.snapshot_installed") > installed


@simulated(policy="pqc_only", configure=never_step_down, **SNAPSHOTS)
async def test_a_leader_that_can_only_receive_reports_correct_outcomes(sim):
    proposals = Proposals(sim)
    async with proposals.keep_proposing(timeout_s=0.2):
        for reset in (False, True):
            await proposals.wait_for(20)
            old = sim.leader
            unknown = proposals.select("OUTCOME_UNKNOWN")
            with sim.block((old.name, other) for other in list_followers(sim)):
                await wait_for_successor(sim, old)
                await proposals.wait_for(20)
                assert proposals.select("OUTCOME_UNKNOWN") > unknown
                if reset:
                    reset_connections(sim, old)
    await proposals.check()


@simulated(policy="pqc_only", configure=never_step_down)
async def test_a_resumed_leader_does_not_answer_stale_reads(sim):
    old = sim.leader
    old.process.paused = True
    assert await Proposals(sim).propose(await wait_for_successor(sim, old), "meanwhile") == "OK"
    with sim.isolate(old.name):  # or it would hear of its successor at once
        read = asyncio.create_task(read_barrier(old))
        old.process.resume()
        await asyncio.sleep(1)
        assert old.leads
        assert not read.done()
    assert await read == "OK"
    assert "meanwhile" in read_names(old)
