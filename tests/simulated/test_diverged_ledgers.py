"""A faulty build makes one node refuse a change that the others make. The status and the console report that."""

import asyncio
from datetime import UTC, datetime

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client.console.polling.monitor import POLL_INTERVAL_S, Monitor
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import Level, judge
from qkms_node.ledger.commands import DisableKey
from qkms_node.ledger.registry import RULES
from qkms_node.ledger.state import Refusal
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def diverge(sim, monkeypatch):
    faulty = list_followers(sim)[0]
    disable = RULES[DisableKey]

    def disable_elsewhere(state, command):
        if sim.runtime.current.name == faulty:
            raise Refusal("INVALID_FIELD", "a faulty build")
        return disable(state, command)

    await sim.operator.create_key("data")
    sim.truth.given_up.add(faulty)  # or the simulation's own invariant would end the test
    monkeypatch.setitem(RULES, DisableKey, disable_elsewhere)
    await sim.connect(OPERATOR, [sim.leader.name]).disable_key("data")
    await asyncio.sleep(2)


@simulated()
async def test_one_round_of_statuses_shows_it(sim, monkeypatch):
    await diverge(sim, monkeypatch)
    verdict = judge(await sim.operator.status_of_all(), datetime.now(UTC), Caller())
    assert (verdict.level, verdict.findings[0].name) == (Level.CRITICAL, "two-histories")


@simulated()
async def test_the_console_needs_two_responses_of_nodes_that_count_no_commands(sim, monkeypatch):
    await diverge(sim, monkeypatch)
    for host in sim.members:
        with host.node.base.store.view() as state:
            state.command_number = 0
    monitor = Monitor(sim.connect(OPERATOR))
    polling = asyncio.ensure_future(monitor.run())
    await asyncio.sleep(POLL_INTERVAL_S / 2)
    assert monitor.verdict.level is not Level.CRITICAL
    await asyncio.sleep(POLL_INTERVAL_S)
    assert monitor.verdict.findings[0].name == "two-histories"
    polling.cancel()
