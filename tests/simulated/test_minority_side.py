"""A node that has lost its quorum reports it in bounded time, and never presents old state as new."""

import asyncio
from datetime import timedelta
from uuid import uuid4

import pytest

from qkms.v1.common_pb2 import BOUNDED, LINEARIZABLE, STALE_OK
from qkms_client import QkmsError
from qkms_client import errors as e
from simulations.directed import list_followers, simulated
from simulations.outages import killed, paused, wait_for_rest
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

BOUND = timedelta(seconds=6)
SLACK_S = 0.05

each_role = pytest.mark.parametrize("role", ["leader", "follower"])


async def choose_survivor(sim, role):
    """Creates the key `data`. Returns the name of a node in this role, and those of the others."""
    await sim.operator.create_key("data", max_staleness=BOUND)
    await asyncio.sleep(1)
    survivor = sim.leader.name if role == "leader" else list_followers(sim)[0]
    return survivor, [name for name in sim.hosts if name != survivor]


def encrypt(node):
    return call_node(node, "CryptoService/Encrypt", name="keys/data", plaintext=b"secret")


def get_key(node, level):
    return call_node(node, "KeyService/GetKey", name="keys/data", consistency={"level": level})


@each_role
@simulated(policy="pqc_only")
async def test_a_key_is_served_with_its_age_until_the_bound_and_again_with_a_quorum(sim, role):
    survivor, others = await choose_survivor(sim, role)
    with killed(sim, *others):
        cut = sim.runtime.now
        for _ in range(BOUND.seconds):
            elapsed = timedelta(seconds=sim.runtime.now - cut)
            header = (await encrypt(survivor)).header
            assert header.consistency == BOUNDED
            assert elapsed <= header.staleness.ToTimedelta() <= BOUND
            await asyncio.sleep(1)
        with pytest.raises(e.TooStale):
            await encrypt(survivor)
    await wait_for_rest(sim)
    assert (await sim.retry(lambda: encrypt(survivor), 5)).header.leader_known


@each_role
@simulated(policy="pqc_only")
async def test_a_linearizable_read_is_refused_within_the_barrier_timeout(sim, role):
    survivor, others = await choose_survivor(sim, role)
    timeout_s = sim.hosts[survivor].config.raft.barrier_timeout_ms / 1000
    with killed(sim, *others):
        for _ in ("right after the cut", "when the node knows no leader"):
            begun = sim.runtime.now
            with pytest.raises(e.NoQuorum) as refusal:
                await get_key(survivor, LINEARIZABLE)
            assert sim.runtime.now - begun < timeout_s + SLACK_S
            assert refusal.value.retry_after
            await asyncio.sleep(3)


@simulated(policy="pqc_only")
async def test_a_node_without_a_quorum_rewraps_only_if_the_caller_accepts_its_age(sim):
    survivor, others = await choose_survivor(sim, "follower")
    request = {"name": "keys/data", "ciphertext": (await encrypt(survivor)).ciphertext}
    with killed(sim, *others):
        stale = await call_node(survivor, "CryptoService/Rewrap", **request, consistency={"level": STALE_OK})
        assert stale.header.consistency == BOUNDED
        with pytest.raises(e.NoQuorum):
            await call_node(survivor, "CryptoService/Rewrap", **request)


@each_role
@simulated(policy="pqc_only")
async def test_a_stale_read_is_served_beyond_the_bound_with_its_age(sim, role):
    survivor, others = await choose_survivor(sim, role)
    with killed(sim, *others):
        await asyncio.sleep(BOUND.seconds + 1)
        header = (await get_key(survivor, STALE_OK)).header
    assert (header.consistency, header.leader_known) == (STALE_OK, False)
    assert header.staleness.ToSeconds() == BOUND.seconds + 1


@each_role
@simulated(policy="pqc_only")
async def test_no_write_is_acknowledged(sim, role):
    survivor, others = await choose_survivor(sim, role)
    timeout_s = sim.hosts[survivor].config.raft.propose_timeout_ms / 1000
    with killed(sim, *others):
        for reasons in ({"NO_QUORUM", "OUTCOME_UNKNOWN"}, {"NO_QUORUM"}):  # the first may enter a leader's log
            begun = sim.runtime.now
            with pytest.raises(QkmsError) as refusal:
                await call_node(
                    survivor,
                    "KeyService/RotateKey",
                    request_id=str(uuid4()),
                    name="keys/data",
                    expected_primary_version=1,
                )
            assert refusal.value.reason in reasons
            assert sim.runtime.now - begun < timeout_s + SLACK_S
        assert sim.truth.latest.keys["data"].primary == 1


@simulated(policy="pqc_only")
async def test_a_leader_without_a_quorum_steps_down(sim):
    leader = sim.leader
    raft = leader.config.raft
    with paused(sim, *list_followers(sim)):
        await asyncio.sleep((raft.leader_fallback_ms + raft.heartbeat_ms) / 1000)
        assert (await sim.operator.status(leader.name)).role.name != "LEADER"
