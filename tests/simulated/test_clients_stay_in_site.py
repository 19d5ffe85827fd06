"""Calls that carry a secret stay in the client's site, although another one is just as near."""

import asyncio
import logging
from collections import Counter
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import batch, errors
from qkms_client.aio.batching import STREAM_THRESHOLD
from qkms_client.transport.calls.following import TICK_S
from qkms_client.transport.members import home
from qkms_client.types.access import AuditChain
from qkms_node.service.work.waiting import wait_for
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

SITES = Sites.parse("west:1,2 east:3", "west-east")
DISCOVERED = Sites.parse("west:1,2 east:3", "west-east", declared="none")
ALONE = Sites.parse("west:1,+4 east:2,3", "west-east")
WEST = {"node-1", "node-2"}
MEASURED_S = 5


class App:
    """A client in the site of the node `beside`, which the invariant watches."""

    def __init__(self, sim, nodes=("node-1",), beside="node-1", **settings):
        name = f"app-{len(sim.may_leave)}"
        self.run = sim.start_client_process(name, beside).spawn
        sim.may_leave[name] = settings.get("leave_site", True)
        self.client = sim.connect(OPERATOR, nodes, sim.operator.revision, **{"pin_endpoints": False} | settings)

    async def ask(self, count=1, **options):
        """Returns the nodes that have generated data keys."""
        keys = [await self.run(self.client.generate_data_key("orders", **options)) for _ in range(count)]
        return {key.header.node_id for key in keys}

    async def settle(self):
        served = await self.ask()
        await asyncio.sleep(MEASURED_S)
        return served


def count_crossings(sim, node):
    return sim.hosts[node].node.base.metrics.registry.get_sample_value("qkms_cross_site_calls_total")


@pytest.mark.parametrize("plan", [{"sites": SITES}, {"sites": DISCOVERED}])
@simulated(round_trip_ms=1)
async def test_clients_that_list_one_node_spread_only_over_its_site(sim, plan):
    await sim.operator.create_key("orders")
    apps = [App(sim) for _ in range(8)]
    await asyncio.gather(*(app.settle() for app in apps))
    served = Counter(node for nodes in await asyncio.gather(*(app.ask(2) for app in apps)) for node in nodes)
    assert served.keys() == WEST


@simulated(sites=SITES)
async def test_a_client_whose_node_is_removed_before_it_learns_the_site_announces_its_calls(sim):
    await sim.operator.transfer_leadership("node-1")
    await sim.operator.create_key("orders")
    app = App(sim, ["node-3"], beside="node-3")
    assert await app.ask() == {"node-3"}
    await asyncio.sleep(TICK_S - 0.2)
    await sim.operator.remove_member("node-3")
    await asyncio.sleep(MEASURED_S)
    (node,) = await app.ask()
    query = {"node": node, "metadata": f"left_site={home.UNKNOWN_SITE}"}
    assert len([record async for record in sim.operator.query_audit(AuditChain.CALLS, **query)]) == 1


@simulated(policy="pqc_only")
async def test_without_kmes_and_declared_sites_clients_spread_over_all_nodes(sim):
    await sim.operator.create_key("orders")
    app = App(sim)
    sim.may_leave.clear()
    await app.ask(150)  # a light client would not measure every node
    await app.settle()
    assert len(await app.ask(400)) == 3


@pytest.mark.parametrize(("leave_site", "pin_endpoints"), [(True, False), (False, True)])
@simulated(sites=SITES)
async def test_a_named_site_holds_from_the_first_call_on_and_for_mutations(sim, leave_site, pin_endpoints):
    await sim.operator.transfer_leadership("node-3")
    await sim.operator.create_key("orders")
    settings = {"site": "west", "leave_site": leave_site, "pin_endpoints": pin_endpoints}
    app, other = (App(sim, ["node-3", "node-2"], **settings) for _ in range(2))
    assert await app.ask() == {"node-2"}
    keys = await other.run(other.client.batch([batch.generate_data_key("orders")] * 3))
    assert {key.header.node_id for key in keys} == {"node-2"}
    await app.run(app.client.create_key("known-leader"))
    await app.run(app.client.create_token("spiffe://qkms.dev/service/app", ttl=timedelta(hours=1)))
    await app.run(app.client.init_recovery(3, 2))
    await app.run(
        app.client.save_backup(bytearray().extend, passphrase=b"correct horse", argon2_memory_kib=8 * 1024)
    )
    assert count_crossings(sim, "node-3") == 0


@simulated(sites=SITES)
async def test_a_client_leaves_only_without_any_node_of_its_site_visibly_and_returns(sim, caplog):
    caplog.set_level(logging.INFO, home.__name__)
    await sim.operator.create_key("orders")
    app = App(sim)
    await app.settle()
    await sim.operator.seal("node-1")
    assert await app.ask(3) == {"node-2"}
    await sim.operator.seal("node-2")
    assert await app.ask(2) == {"node-3"}
    public = batch.get_public_key("orders")  # has no secret, so it is not marked
    await app.run(app.client.batch([public, *[batch.generate_data_key("orders")] * 3]))
    await asyncio.gather(*(app.ask() for _ in range(STREAM_THRESHOLD + 3)))
    calls = 2 + 3 + STREAM_THRESHOLD + 3
    query = {"node": "node-3", "method": "*/GenerateDataKey", "metadata": "left_site=west"}
    assert sum([each.count or 1 async for each in sim.operator.query_audit(AuditChain.CALLS, **query)]) == calls
    assert count_crossings(sim, "node-3") == calls
    await sim.unseal("node-2")
    await asyncio.sleep(home.RETURN_S[0])
    assert await app.ask(3) == {"node-2"}
    left, back = (record for record in caplog.records if record.name == home.__name__)
    assert (left.levelname, back.levelname) == ("WARNING", "INFO")
    assert "leave the site west" in left.message


@pytest.mark.parametrize("site", ["west", ""])
@simulated(sites=ALONE)
async def test_a_client_that_starts_during_the_outage_of_its_site_leaves_it(sim, site):
    await sim.operator.create_key("orders")
    await sim.operator.seal("node-1")
    (served,) = await App(sim, site=site).ask(timeout=5)
    assert count_crossings(sim, served) == 1


@simulated(sites=ALONE)
async def test_neither_a_slow_nor_a_busy_node_makes_a_client_leave(sim):
    await sim.operator.create_key("orders")
    app = App(sim)
    await app.settle()
    with sim.block([("node-1", "node-1")]):
        slow = asyncio.ensure_future(app.ask())
        await asyncio.sleep(2)
    assert await slow | await app.ask(3) == {"node-1"}
    slots = sim.hosts["node-1"].node._listeners.api.pipeline.limiter.calls
    slots.add("others", 10**6)
    with pytest.raises(errors.Overloaded):
        await app.ask(timeout=5)
    slots.add("others", -(10**6))


@simulated(sites=ALONE)
async def test_a_client_leaves_a_site_whose_node_hangs(sim):
    await sim.operator.create_key("orders")
    app = App(sim)
    await app.settle()
    with sim.block([("node-1", "node-1")]):
        assert await app.ask(3) <= {"node-2", "node-3"}


@pytest.mark.parametrize("site", ["west", ""])
@simulated(sites=ALONE)
async def test_a_client_that_must_stay_fails_and_then_finds_the_successor(sim, site):
    await sim.operator.create_key("orders")
    app = App(sim, site=site, leave_site=False)
    await app.settle()
    await sim.operator.seal("node-1")
    with pytest.raises(errors.Sealed) as caught:
        await app.ask(timeout=5)
    assert "only the site west was asked" in caught.value.advice
    assert await app.run(app.client.get_key("orders"))
    with pytest.raises(errors.ProfileInvalid, match="node-2 is in east, not in west"):
        await app.run(app.client.unseal("node-2", b"passphrase"))
    await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201", site="west")
    sim.install("node-4", sim.truth.members, joining=True)
    assert await sim.wait_until(lambda: sim.hosts["node-4"].holds(sim.truth.roots[1]))
    await sim.operator.remove_member("node-1")
    await sim.retry(lambda: sim.operator.promote_member("node-4"))
    await wait_for_root(sim, 2)
    assert await app.ask() == {"node-4"}


@pytest.mark.parametrize(
    ("plan", "settings", "problem"),
    [
        ({"sites": SITES}, {"site": "north"}, "the declared sites are: east, west"),
        ({"sites": SITES}, {}, "not known to share a site"),
        ({"sites": DISCOVERED}, {"site": "kme-west"}, "the declared sites are: none"),
    ],
)
@simulated()
async def test_a_client_that_must_stay_sends_no_secret_without_a_sure_site(sim, plan, settings, problem):
    app = App(sim, ["node-3", "node-1"], leave_site=False, **settings)
    await app.run(app.client.create_key("orders"))
    with pytest.raises(errors.Unavailable, match=problem):
        await app.ask()


@pytest.mark.parametrize(("leave_site", "damage"), [(True, "start_call"), (False, "contains")])
def test_the_invariant_notices_a_secret_that_crosses(monkeypatch, leave_site, damage):
    monkeypatch.setattr(home.Home, damage, lambda *_: () if damage == "start_call" else True)

    @simulated(sites=ALONE)
    async def case(sim):
        await sim.operator.create_key("orders")
        app = App(sim, ["node-1", "node-2"], site="west", leave_site=leave_site)
        await sim.operator.seal("node-1")
        await app.ask()

    with pytest.raises(pytest.fail.Exception, match="secrets-stay-in-site"):
        case()


@simulated(sites=ALONE)
async def test_a_batch_with_an_item_that_runs_out_of_time_is_no_outage(sim):
    await sim.operator.create_key("orders")
    app = App(sim, site="west")
    waits = [asyncio.Future] * 20 + [None]
    await app.settle()
    encryption = sim.hosts["node-1"].node._listeners.api.crypto._encryption
    draw = encryption.random_bytes
    encryption.random_bytes = lambda *both: (
        wait_for("work", wait, is_work=True) if waits and (wait := waits.pop()) else draw(*both)
    )
    results = await app.run(app.client.batch([batch.random_bytes(8)] * 21))
    assert not waits
    assert await app.ask(3) == {"node-1"}
    assert not [each for each in results if isinstance(each, errors.QkmsError)]
    assert count_crossings(sim, "node-2") + count_crossings(sim, "node-3") == 0
