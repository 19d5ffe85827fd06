"""Clients learn the members, prefer near nodes, and spread over equally near ones."""

import asyncio
from collections import Counter

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import AsyncClient, EventType, QkmsError, Rule, batch
from qkms_client.errors import ProfileInvalid
from qkms_client.transport.calls import following
from qkms_client.transport.calls.following import POLL_S
from qkms_client.transport.dialler import UNUSED_S
from qkms_client.types.access import AuditChain
from sdk_rigs.either_client import list_channels
from simulations.directed import simulated
from simulations.joining import add_learner, add_voter, remove

pytestmark = [pytest.mark.node, pytest.mark.slow]

FOUNDERS = ("node-1", "node-2", "node-3")


def follow(sim, nodes=FOUNDERS) -> AsyncClient:
    return sim.connect(OPERATOR, nodes, pin_endpoints=False)


async def find_server(client):
    return (await client.encrypt("data", b"")).header.node_id


async def time_call(client):
    begun = asyncio.get_running_loop().time()
    node = await find_server(client)
    return node, asyncio.get_running_loop().time() - begun


@simulated(policy="pqc_only", spares=3)
async def test_services_survive_the_replacement_of_all_founders(sim):
    await sim.operator.create_key("data")
    busy = follow(sim)
    idle = follow(sim)
    watching = follow(sim)
    pinned = sim.connect(OPERATOR, FOUNDERS)
    await asyncio.gather(find_server(idle), find_server(pinned))
    watch = watching.watch_keys("data")
    servers = []
    await watch.open()
    rotated = asyncio.create_task(anext(watch))

    async def work():
        while True:
            servers.append(await find_server(busy))
            await asyncio.sleep(0.5)

    working = asyncio.create_task(work())
    for old, new in zip(FOUNDERS, ("node-4", "node-5", "node-6"), strict=True):
        await add_voter(sim, new)
        await asyncio.sleep(POLL_S / 2)
        await remove(sim, old)
        sim.hosts[old].keep_down().__enter__()
        sim.hosts[old].lose_power()
    await asyncio.sleep(5)
    assert not working.done(), "a call failed"
    working.cancel()
    assert servers[-1] not in FOUNDERS
    await idle.rotate_key("data")
    assert (await rotated).type is EventType.KEY_ROTATED
    assert await idle.list_nodes() == ["node-4", "node-5", "node-6"]
    with pytest.raises(QkmsError):
        await find_server(pinned)


@simulated(policy="pqc_only", round_trip_ms=200, default_timers=True)
async def test_each_site_calls_its_own_node(sim):
    await sim.operator.create_key("data")
    await asyncio.sleep(2)

    async def call_from(site):
        pinned = sim.connect(OPERATOR, FOUNDERS)
        short_lived = follow(sim)
        partial = follow(sim, ["node-1"])
        assert await find_server(short_lived) == site, "the first connection goes to the node that accepts first"
        await asyncio.gather(find_server(pinned), find_server(partial))
        await asyncio.sleep(10)
        (far, far_s) = await time_call(pinned)
        (near, near_s) = await time_call(partial)
        assert (far, near) == ("node-1", site)
        assert far_s > 0.15 > 0.02 > near_s
        with sim.isolate(site):  # The service shares its node's partition: nothing is left but that node.
            assert await find_server(partial) == site

    for site in ("node-2", "node-3"):
        await sim.start_client_process(f"at-{site}", site).spawn(call_from(site))


@simulated(policy="pqc_only", sites=Sites.parse("a:1,2,+5 w:3! b:4", "a-b"), round_trip_ms=80)
async def test_clients_spread_over_near_nodes_and_learners_with_one_connection_each(sim):
    await sim.operator.create_key("data")
    await add_learner(sim, "node-5", site="a")

    async def run_services():
        clients = [follow(sim, ["node-3", "node-1"]) for _ in range(24)]
        await asyncio.gather(*map(find_server, clients))
        await asyncio.sleep(UNUSED_S + POLL_S)
        quiet = [{await find_server(client) for _ in range(3)} for client in clients]
        assert all(len(nodes) == 1 for nodes in quiet)
        assert set().union(*quiet) == {"node-1", "node-2", "node-5"}
        assert {len(list_channels(client)) for client in clients} == {1}

        busy = Counter([await find_server(clients[0]) for _ in range(600)])
        assert busy.keys() == {"node-1", "node-2", "node-5"}
        assert min(busy.values()) >= 100
        results = await clients[0].batch(batch.encrypt("data", b"") for _ in range(250))
        assert len({result.header.node_id for result in results}) == 1

    await sim.start_client_process("services", "node-1").spawn(run_services())


@simulated(policy="pqc_only")
async def test_clients_read_their_own_writes_at_every_node(sim):
    await sim.operator.create_key("data")
    clients = [follow(sim) for _ in range(12)]
    await asyncio.gather(*map(find_server, clients))
    await asyncio.sleep(5)
    assert len({await find_server(client) for client in clients}) == 3
    for client in clients:
        version = (await client.rotate_key("data")).version.version
        assert (await client.encrypt("data", b"")).version == version
        assert (await client.get_key("data")).primary_version == version


@simulated(policy="pqc_only", sites=Sites.parse("a:1,+4 b:2 w:3!", "a-b"))
async def test_an_operator_reaches_members_that_the_profile_lacks(sim):
    await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201", site="a")
    await asyncio.sleep(1)
    found = await follow(sim, ["node-2"]).status_of_all()
    assert list(found) == ["node-2", "node-1", "node-3", "node-4"]
    assert [found[node].node_id for node in FOUNDERS] == list(FOUNDERS)
    assert "has not joined" in found["node-4"].message
    assert await follow(sim, ["node-2"]).list_nodes() == ["node-2", "node-1", "node-3"]
    assert (await follow(sim, ["node-2"]).status("node-3")).node_id == "node-3"
    with pytest.raises(ProfileInvalid, match="node-9 is not among node-2, node-1, node-3, node-4"):
        await follow(sim, ["node-2"]).status("node-9")
    assert list(await sim.connect(OPERATOR, ["node-2"]).status_of_all()) == ["node-2"]


@simulated(policy="pqc_only")
async def test_following_leaves_no_audit_records_and_a_rule_can_deny_it(sim):
    async def list_codes():
        found = [sim.operator.query_audit(AuditChain.CALLS, node=node, method="*Endpoints") for node in FOUNDERS]
        return [record.code for records in found async for record in records]

    await sim.operator.create_key("data")
    async with follow(sim, ["node-1"]) as allowed:
        await find_server(allowed)
        await asyncio.sleep(3 * POLL_S)
        assert list(allowed.addresses) == list(FOUNDERS)
    assert await list_codes() == []

    await sim.operator.create_policy("blind", [Rule(("cluster.endpoints",), allow=False)])
    await sim.operator.create_role("blind", principals=[OPERATOR.uri], policies=["blind"])
    sim.runtime.patch(following, "DENIED_S", 12 * POLL_S)
    denied = follow(sim, ["node-1"])
    await find_server(denied)
    await asyncio.sleep(10 * POLL_S)
    assert (await find_server(denied), list(denied.addresses)) == ("node-1", ["node-1"])
    assert await list_codes() == ["PERMISSION_DENIED"]

    await sim.operator.delete_role("blind")
    await asyncio.sleep(4 * POLL_S)
    assert list(denied.addresses) == list(FOUNDERS)
