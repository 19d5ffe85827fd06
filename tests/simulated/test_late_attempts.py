"""A change that was reported as refused never takes effect, wherever its first attempt was held up."""

import asyncio
from uuid import uuid4

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.episodes.late_changes import delay_change
from qkms_client import errors
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.mark.parametrize(
    ("place", "change", "refusal", "commits"),
    [
        ("log", "rotate", "ROTATION_PENDING", False),
        ("log", "destroy", "VERSION_IS_PRIMARY", False),
        ("forward", "destroy", "VERSION_IS_PRIMARY", False),
        ("forward", "rotate", "ROTATION_PENDING", False),
        ("forward", "update", "MIN_VERSION_TOO_HIGH", True),
        ("request", "rotate", "ROTATION_PENDING", True),
        ("request", "destroy", "VERSION_IS_PRIMARY", True),
    ],
)
@simulated(policy="pqc_only")
async def test_a_refusal_after_a_timeout_is_an_unknown_outcome(sim, place, commits, change, refusal):
    error = await delay_change(sim, place, change)
    assert isinstance(error, errors.OutcomeUnknown)
    assert error.__cause__.reason == refusal
    assert (error.request_id in sim.truth.effects) == commits


@simulated(policy="pqc_only")
async def test_a_follower_does_not_forward_the_change_of_a_caller_that_has_gone(sim):
    follower, _ = list_followers(sim)
    async with sim.connect(OPERATOR, [follower]) as kms:
        await kms.create_key("k")
        with sim.isolate(follower):
            await asyncio.sleep(1.5)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(kms.disable_key("k"), 0.2)
        await kms.create_key("wanted")
    assert not sim.truth.latest.keys["k"].disabled


@simulated(policy="pqc_only")
async def test_a_first_refusal_is_final_and_leaves_its_id_usable(sim):
    kms = sim.operator
    request = uuid4()
    await kms.create_key("k")
    staged = await kms.stage_version("k")
    with pytest.raises(errors.RotationPending):
        await kms.rotate_key("k", request_id=request)
    await kms.abort_version(staged)
    assert not (await kms.rotate_key("k", request_id=request)).replayed


@simulated(policy="pqc_only")
async def test_a_taken_name_is_reported_although_an_attempt_got_no_answer(sim):
    await sim.operator.create_key("k")
    nodes = [sim.leader.name, *list_followers(sim)]

    async def create_again():
        async with sim.connect(OPERATOR, nodes, attempt_timeout_s=0.3) as kms:
            with sim.transport.hold_requests("service", nodes[0]), pytest.raises(errors.KeyExists):
                await kms.create_key("k")

    await sim.start_client_process("service").spawn(create_again())
