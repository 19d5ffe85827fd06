"""Staged versions and periodic rotation, while nodes die and come back."""

import asyncio
from datetime import timedelta
from itertools import pairwise
from uuid import uuid4

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client import STALE_OK, VersionState
from qkms_client import errors as e
from simulations.directed import list_followers, simulated
from simulations.outages import killed, wait_for_rest
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

STALENESS = timedelta(seconds=3)
PERIOD = timedelta(seconds=5)
LEAD = timedelta(seconds=2)


@simulated(policy="pqc_only")
async def test_a_staged_version_is_not_used_until_it_is_validated_and_older_caches_have_expired(sim):
    kms = sim.operator
    request_id = uuid4()
    await kms.create_key("data", max_staleness=STALENESS)
    staged = await kms.stage_version("data", request_id=request_id)
    assert (staged.version, staged.state, staged.activate_time) == (2, VersionState.PRE_ACTIVATION, None)
    assert (await kms.stage_version("data", request_id=request_id)).replayed
    assert (await kms.get_key("data")).staged_version == 2
    with pytest.raises(e.VersionNotValidated):
        await kms.activate_version(staged)
    await asyncio.sleep(1)
    staging = (await kms.validate_version(staged)).staging
    assert set(staging.confirmed) == set(staging.voters) == set(sim.hosts)

    assert (await kms.encrypt("data", b"x")).version == 1
    with pytest.raises(e.VersionStaged):
        await kms.derive_key("data", {"a": "b"}, version=2)
    with pytest.raises(e.RotationPending):
        await kms.rotate_key("data")
    with pytest.raises(e.ActivationTooEarly) as early:
        await kms.activate_version(staged)
    await asyncio.sleep(early.value.retry_after)

    activation = await kms.activate_version(staged, expected_primary_version=1)
    assert (activation.key.primary_version, activation.already_active) == (2, False)
    assert activation.version.activate_time - staged.create_time >= STALENESS
    assert (await kms.activate_version(staged)).already_active
    assert (await kms.encrypt("data", b"x")).version == 2


@simulated(policy="pqc_only")
async def test_a_version_is_activated_while_a_node_is_down_which_confirms_it_later(sim):
    kms = sim.operator
    absent = list_followers(sim)[0]
    await kms.create_key("data", max_staleness=STALENESS)
    old = await kms.encrypt("data", b"before")
    with killed(sim, absent):
        staged = await kms.stage_version("data")
        assert set(staged.staging.voters) == set(sim.hosts)
        assert set((await kms.validate_version(staged)).staging.confirmed) == set(sim.hosts) - {absent}
        await asyncio.sleep(STALENESS.seconds)
        await kms.activate_version(staged)
        new = await kms.encrypt("data", b"after")
        assert new.version == 2
        assert (await kms.decrypt("data", old)).plaintext == b"before"
    await asyncio.sleep(3)
    await wait_for_rest(sim)
    version = (await kms.list_versions("data"))[-1]
    assert (version.state, set(version.staging.confirmed)) == (VersionState.ACTIVE, set(sim.hosts))
    decrypted = await call_node(absent, "CryptoService/Decrypt", name="keys/data", ciphertext=new.ciphertext)
    assert decrypted.plaintext == b"after"


@simulated(policy="pqc_only")
async def test_periodic_rotation_creates_one_version_per_period_although_the_leader_is_killed(sim):
    kms = sim.operator
    keys = [f"key-{number}" for number in range(6)]
    leader = sim.leader
    for key in keys:
        created = await kms.create_key(key, rotation_period=PERIOD)
        assert created.next_rotation_time == created.create_time + PERIOD

    def kill_amid_rotations(_command, outcome, _state):
        if outcome.version and outcome.version.version == 3:
            sim.truth.listeners.remove(kill_amid_rotations)
            sim.runtime.loop.call_soon(leader.kill)

    sim.truth.listeners.append(kill_amid_rotations)
    with leader.keep_down():
        await asyncio.sleep(4.9 * PERIOD.seconds)
        assert leader.node is None
        for key in keys:
            await kms.update_key(key, rotation_period=timedelta(0))
    await asyncio.sleep(PERIOD.seconds)
    await wait_for_rest(sim)

    for key in keys:
        versions = await kms.list_versions(key)
        assert [version.state for version in versions] == [VersionState.DEACTIVATED] * 4 + [VersionState.ACTIVE]
        assert all(later.activate_time - earlier.activate_time >= PERIOD for earlier, later in pairwise(versions))


@pytest.mark.parametrize("step", ["StageVersion", "ValidateVersion", "ActivateVersion"])
@simulated(policy="pqc_only")
async def test_a_lead_time_is_kept_although_the_leader_is_killed_at_a_step(sim, step):
    kms = sim.operator
    keys = [f"key-{number}" for number in range(3)]
    leader = sim.leader
    for key in keys:
        await kms.create_key(key, algorithm="ED25519", rotation_period=PERIOD, lead_time=LEAD)

    def kill_at_step(command, outcome, _state):
        if type(command).__name__ == step and outcome.version and outcome.version.version == 3:
            sim.truth.listeners.remove(kill_at_step)
            sim.runtime.loop.call_soon(leader.kill)

    sim.truth.listeners.append(kill_at_step)
    with leader.keep_down():
        await asyncio.sleep(3 * PERIOD.seconds)
        assert leader.node is None
    await asyncio.sleep(1.9 * PERIOD.seconds)
    for key in keys:
        await kms.update_key(key, rotation_period=timedelta(0))
    await wait_for_rest(sim)

    for key in keys:
        *used, withdrawn = await kms.list_versions(key)
        assert [version.state for version in used] == [VersionState.DEACTIVATED] * 4 + [VersionState.ACTIVE]
        assert (withdrawn.state, withdrawn.activate_time) == (VersionState.DESTROYED, None)
        for earlier, later in pairwise(used):
            assert later.activate_time - earlier.activate_time >= PERIOD
            assert later.activate_time - later.staging.validate_time >= LEAD


@simulated(policy="pqc_only")
async def test_a_node_without_a_quorum_serves_the_next_version_within_the_staleness_bound(sim):
    kms = sim.operator
    follower = list_followers(sim)[0]
    minute = timedelta(minutes=1)
    await kms.begin_rotation(
        await kms.create_key("tokens", algorithm="ED25519", max_staleness=minute, lead_time=5 * minute)
    )
    await asyncio.sleep(5)
    async with sim.connect(OPERATOR, [follower]) as publisher:
        with sim.isolate(follower):
            published = await publisher.get_jwks("tokens", consistency=STALE_OK)
            assert [jwk["kid"] for jwk in published["keys"]] == ["tokens/1", "tokens/2"]
            await asyncio.sleep(minute.seconds)
            with pytest.raises(e.TooStale):
                await publisher.get_public_key("tokens", version=2)
