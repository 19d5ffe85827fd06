"""A wait that never ends must fail its test soon, and say what it saw."""

import asyncio

import pytest

from basics import eventually as waits
from qkms_dev.cluster.waits import NotYet, WaitExpired


@pytest.fixture(autouse=True)
def short_deadline(monkeypatch):
    monkeypatch.setattr(waits, "patient", lambda _: 0.05)


async def test_an_expired_wait_shows_its_condition_and_the_last_result():
    members = []
    with pytest.raises(WaitExpired, match=r"(?s)lambda: members.*last seen: \[\]"):
        await waits.eventually(lambda: members)


async def test_the_deadline_ends_a_condition_that_hangs():
    with pytest.raises(WaitExpired, match="the condition hangs"):
        await waits.eventually(asyncio.Event().wait)


async def test_a_timeout_inside_the_condition_is_its_own_failure():
    async def times_out():
        raise TimeoutError("no response")

    with pytest.raises(TimeoutError, match="no response"):
        await waits.eventually(times_out)


def test_a_blocking_wait_reports_the_last_reason():
    def has_quorum():
        raise NotYet("1 of 3 nodes runs")

    with pytest.raises(WaitExpired, match=r"(?s)for a quorum.*1 of 3 nodes runs"):
        waits.until(has_quorum, "a quorum")
