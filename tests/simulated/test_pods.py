"""A client that logs in outlives the nodes that it lists, and times without a fresh token."""

import asyncio
import json
from dataclasses import replace
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.workload.pod import ISSUER, LIFETIME_S, PRINCIPAL, Platform
from qkms_client import EventType, Rule
from qkms_client.errors import LoginRefused, PermissionDenied, ProfileInvalid, Unavailable
from qkms_client.transport.calls.following import POLL_S
from qkms_node.service.cluster.endpoints import Endpoints
from simulations.directed import simulated
from simulations.joining import add_voter, remove

pytestmark = [pytest.mark.node, pytest.mark.slow]

FOUNDERS = ("node-1", "node-2", "node-3")
SUCCESSORS = ("node-4", "node-5", "node-6")
ENDPOINTS = {node: get_member(node).rpc_address for node in FOUNDERS}
with_logins = simulated(policy="pqc_only", logins=True)
missing_or_expired = pytest.mark.parametrize("is_missing", [True, False], ids=["missing", "expired"])


async def open_platform(sim):
    await (platform := Platform(sim)).register()
    await sim.operator.create_key("data", allow_leases=True)
    await sim.operator.create_policy("pods", [Rule(("crypto.*", "keys.*"), keys=("*",))])
    await sim.operator.create_role("pods", principals=[PRINCIPAL], policies=["pods"])
    return platform


async def replace_founders(sim):
    for old, new in zip(FOUNDERS, SUCCESSORS, strict=True):
        await add_voter(sim, new)
        await asyncio.sleep(POLL_S / 2)
        await remove(sim, old)
        sim.hosts[old].keep_down().__enter__()
        sim.hosts[old].lose_power()


async def find_server(client):
    return (await client.encrypt("data", b"")).header.node_id


async def wait_for_event(client, **options):
    """Returns the open watch, and a task for its next event."""
    watch = client.watch_keys("data", **options)
    await watch.open()
    return watch, asyncio.create_task(anext(watch))


@pytest.mark.parametrize("release", ["0.3.0", "0.2.0"])
@simulated(policy="pqc_only", logins=True, spares=3)
async def test_pods_survive_the_replacement_of_all_listed_nodes(sim, release, tmp_path):
    if release == "0.2.0":  # its nodes do not announce their enrolment listeners
        sim.runtime.patch(Endpoints, "_list", without_enrolment(Endpoints._list))
    platform = await open_platform(sim)
    remembering = {"endpoints": ENDPOINTS, "members_file": tmp_path / "members"}
    busy = platform.connect(*FOUNDERS)
    idle = platform.connect(*FOUNDERS)
    listing = platform.connect(*FOUNDERS, **remembering)
    pinned = platform.connect(*FOUNDERS, endpoints=ENDPOINTS, pin_endpoints=True)
    await asyncio.gather(idle.login(), find_server(pinned))
    _, rotated = await wait_for_event(listing)

    async def work():
        while True:
            await find_server(busy)
            await asyncio.sleep(0.5)

    working = asyncio.create_task(work())
    await replace_founders(sim)
    await asyncio.sleep(3 * LIFETIME_S)
    assert not working.done(), "a call failed"
    working.cancel()
    await idle.rotate_key("data")
    assert (await rotated).type is EventType.KEY_ROTATED
    with pytest.raises(Unavailable, match="cannot log in"):
        await find_server(pinned)

    await listing.close()
    assert len(json.loads((tmp_path / "members").read_text())["enrolment"]) == (3 if release == "0.3.0" else 0)
    assert await find_server(platform.connect(*FOUNDERS, timeout_s=1, **remembering)) in SUCCESSORS
    await platform.connect(*FOUNDERS, **remembering).watch_keys(give_up_after=0).open()


def without_enrolment(list_endpoints):
    return lambda self: [replace(each, enrol_address=None) for each in list_endpoints(self)]


@missing_or_expired
@with_logins
async def test_a_watch_waits_for_a_fresh_token(sim, is_missing):
    platform = await open_platform(sim)
    client = platform.connect(*FOUNDERS)
    _, patient = await wait_for_event(client, give_up_after=None)
    _, limited = await wait_for_event(client, give_up_after=60)
    closed, closing = await wait_for_event(client, give_up_after=None)
    refusal = ProfileInvalid if is_missing else LoginRefused
    with platform.withhold(is_missing=is_missing):
        starting = asyncio.create_task(platform.connect(*FOUNDERS).watch_keys(give_up_after=None).open())
        with pytest.raises(refusal):
            await asyncio.wait_for(platform.connect(*FOUNDERS).watch_keys().open(), 1)
        await asyncio.sleep(50)
        with pytest.raises(refusal):
            await find_server(client)
        assert not any(task.done() for task in (patient, limited, closing, starting))
        closed.close()
        with pytest.raises(StopAsyncIteration):
            await asyncio.wait_for(closing, 1)
        await sim.operator.rotate_key("data")
        with pytest.raises(refusal):
            await asyncio.wait_for(limited, 30)
    assert (await asyncio.wait_for(patient, 15)).type is EventType.KEY_ROTATED
    await asyncio.wait_for(starting, 15)


@with_logins
async def test_a_watch_waits_for_its_issuer_but_ends_when_a_rule_denies_the_login(sim):
    platform = await open_platform(sim)
    _, event = await wait_for_event(platform.connect(*FOUNDERS), give_up_after=None)
    await sim.operator.delete_issuer(ISSUER)
    await asyncio.sleep(30)
    with pytest.raises(LoginRefused):
        await asyncio.wait_for(platform.connect(*FOUNDERS).watch_keys(give_up_after=None).open(), 1)
    assert not event.done()
    await sim.operator.create_policy("locked", [Rule(("auth.login",), allow=False)])
    await sim.operator.create_role("locked", principals=[PRINCIPAL], policies=["locked"])
    await platform.register()
    with pytest.raises(PermissionDenied, match=r"auth\.login"):
        await asyncio.wait_for(event, 15)


@missing_or_expired
@with_logins
async def test_a_lease_is_kept_without_a_token_and_fetched_as_soon_as_there_is_one(sim, is_missing):
    platform = await open_platform(sim)
    await sim.operator.update_key("data", max_staleness=timedelta(seconds=28))
    data = platform.connect(*FOUNDERS).leased_key("data")
    await data.encrypt(b"")
    with platform.withhold(is_missing=is_missing):
        for _ in range(24):  # until well after its renewal has failed
            await asyncio.sleep(1)
            assert (await data.encrypt(b"")).header is None
        with pytest.raises((ProfileInvalid, LoginRefused)):
            await data.encrypt(b"", context={"tenant": "new"})
    await asyncio.sleep(15)
    assert (await data.encrypt(b"", context={"tenant": "new"})).header is None
