"""The SDK turns to another node when one dies, hangs, lags or loses a response. Each call has one effect."""

import asyncio
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.rpc.transport import reset
from qkms_client import VersionState
from qkms_client.transport.calls.latency import MIN_FAILOVER_S, MIN_MUTATION_FAILOVER_S
from qkms_client.transport.members.routing import DEMOTED_S
from sdk_rigs.either_client import list_channels
from simulations.directed import list_followers, simulated
from simulations.outages import paused, wait_for_rest

pytestmark = [pytest.mark.node, pytest.mark.slow]

SLACK_S = 0.05


def connect_leader_first(sim, **settings):
    return sim.connect(OPERATOR, [sim.leader.name, *list_followers(sim)], **settings)


def lose_next_response(sim):
    """The connection of the next call breaks when its response arrives. Returns a list that gets the node."""
    nodes = []

    def disturb(node, call):
        if not nodes:
            nodes.append(node)
            call.responses.put = lambda _: reset(call)

    sim.transport.disturbers.append(disturb)
    return nodes


@simulated(policy="pqc_only", round_trip_ms=10, sync_ms=0.5)
async def test_each_rotation_takes_effect_once_when_the_leader_is_killed(sim):
    leader = sim.leader
    keys = [f"key-{number}" for number in range(8)]
    count = 8
    await asyncio.gather(*map(sim.operator.create_key, keys))

    async def rotate(key):
        async with sim.connect(OPERATOR) as client:
            return [await client.rotate_key(key) for _ in range(count)]

    def kill_before_the_response(_command, outcome, _state):
        if outcome.key and (outcome.key.key_id, outcome.key.primary) == (keys[0], 4):
            sim.truth.listeners.remove(kill_before_the_response)
            sim.runtime.loop.call_soon(leader.kill)

    sim.truth.listeners.append(kill_before_the_response)
    with leader.keep_down():
        rotations = await asyncio.gather(*map(rotate, keys))
        assert leader.node is None
    await wait_for_rest(sim)
    assert any(rotation.replayed for rotation in rotations[0])
    for key, of_key in zip(keys, rotations, strict=True):
        assert [rotation.version.version for rotation in of_key] == list(range(2, count + 2))
        states = [version.state for version in await sim.operator.list_versions(key)]
        assert states == [VersionState.DEACTIVATED] * count + [VersionState.ACTIVE]


@simulated(policy="pqc_only")
async def test_each_call_on_a_stream_of_the_killed_leader_gets_its_own_response(sim):
    leader = sim.leader
    client = connect_leader_first(sim)
    served_by = []
    await client.create_key("data")

    async def call(caller):
        for turn in range(4):
            plaintext = b"%d of %d" % (turn, caller)
            encrypted = await client.encrypt("data", plaintext)
            assert (await client.decrypt("data", encrypted)).plaintext == plaintext
            served_by.append(encrypted.header.node_id)
            if len(served_by) == 60:
                assert client._stream_pools[list_channels(client)[leader.name]]._streams, (
                    "calls must share streams"
                )
                leader.kill()

    with leader.keep_down():
        await asyncio.gather(*map(call, range(48)))
    assert served_by[0] == leader.name != served_by[-1]


@pytest.mark.parametrize("role", ["leader", "follower"])
@simulated(policy="pqc_only")
async def test_a_rotation_whose_response_is_lost_takes_effect_once(sim, role):
    await sim.operator.create_key("data")
    follower, other = list_followers(sim)
    first = sim.leader.name if role == "leader" else follower
    lost_at = lose_next_response(sim)
    rotation = await sim.connect(OPERATOR, [first, other]).rotate_key("data", expected_primary_version=1)
    assert (lost_at, rotation.header.node_id) == ([first], other)
    assert (rotation.replayed, rotation.version.version) == (True, 2)
    assert list(sim.truth.latest.versions) == [("data", 1), ("data", 2)]


@simulated(policy="pqc_only")
async def test_a_creation_whose_response_is_lost_is_no_conflict(sim):
    lose_next_response(sim)
    created = await connect_leader_first(sim).create_key("data")
    assert (created.replayed, created.primary_version) == (True, 1)


@pytest.mark.parametrize("lag_s", [0.2, 5])
@simulated(policy="pqc_only")
async def test_a_lagging_follower_does_not_refuse_a_key_that_the_caller_has_enabled(sim, lag_s):
    leader = sim.leader.name
    follower = list_followers(sim)[0]
    client = sim.connect(OPERATOR, [follower, leader])
    asked = []
    await client.create_key("data")
    await client.disable_key("data")
    await asyncio.sleep(1)
    with sim.isolate(follower):
        await client.enable_key("data")
        sim.transport.disturbers.append(lambda node, _: asked.append(node))
        encrypting = asyncio.create_task(client.encrypt("data", b"x"))
        await asyncio.sleep(lag_s)
    assert (await encrypting).version == 1
    assert asked[0] == follower


@simulated(policy="pqc_only")
async def test_a_node_that_hangs_costs_no_full_attempt_and_is_used_again_when_well(sim):
    preferred = sim.leader.name
    reader, writer = (connect_leader_first(sim, attempt_timeout_s=60, timeout_s=150) for _ in range(2))
    await writer.create_key("data")
    await writer.rotate_key("data")
    await asyncio.sleep(1)  # until the followers have applied it
    encrypt = partial(reader.encrypt, "data", b"x")
    assert (await encrypt()).header.node_id == preferred

    with paused(sim, preferred):
        begun = sim.runtime.now
        for _ in range(20):
            assert (await encrypt()).header.node_id != preferred
        assert sim.runtime.now - begun < MIN_FAILOVER_S + SLACK_S
        await asyncio.sleep(3)  # for an election
        begun = sim.runtime.now
        await writer.rotate_key("data", expected_primary_version=2)
        assert sim.runtime.now - begun < MIN_MUTATION_FAILOVER_S + SLACK_S
    await asyncio.sleep(DEMOTED_S)
    assert (await encrypt()).header.node_id == preferred
