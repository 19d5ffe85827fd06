"""Large requests wait for room in order, and no way of leaving loses any."""

import asyncio

import pytest

from qkms_node.api.intake import Intake


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    monkeypatch.setattr("qkms_node.api.intake.WAIT_S", 3600)


async def begin(intake, amount, principal="alice"):
    task = asyncio.create_task(intake.enter(principal, amount))
    await asyncio.sleep(0)
    return task


async def test_the_oldest_goes_first_and_other_principals_pass():
    intake = Intake(10)
    await intake.enter("alice", 6)
    large = await begin(intake, 20)
    small = await begin(intake, 1)
    assert (await begin(intake, 10, "bob")).done()
    intake.leave("alice", 6)
    await large
    assert not small.done()
    intake.leave("alice", 20)
    await small


async def test_a_request_goes_on_after_the_longest_wait():
    intake = Intake(10)
    await intake.enter("alice", 10)
    await intake.enter("alice", 10, waited_s=3600)
    intake.leave("alice", 10)
    assert not (await begin(intake, 1)).done()


@pytest.mark.parametrize("order", ["cancel, run, leave", "cancel, leave, run", "leave, cancel, run"])
async def test_a_cancelled_request_keeps_no_room(order):
    intake = Intake(10)
    await intake.enter("alice", 10)
    task = await begin(intake, 10)
    for step in order.split(", "):
        if step == "cancel":
            task.cancel()
        elif step == "leave":
            intake.leave("alice", 10)
        else:
            await asyncio.wait([task])
    assert (await begin(intake, 10)).done()
