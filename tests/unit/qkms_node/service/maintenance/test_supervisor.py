"""A failed loop is restarted, and reported only while it keeps failing."""

import asyncio
import re

import pytest

from qkms_node.frontends.grpc.eviction import _normalize
from qkms_node.service.maintenance import supervisor


@pytest.mark.parametrize(
    ("failures_s", "is_reported"), [([0, 1], False), ([0, 200, 400], False), ([0, 1, 2], True)]
)
async def test_only_repeated_failures_are_reported(monkeypatch, failures_s, is_reported):
    monkeypatch.setattr(supervisor, "RESTART_S", 0)
    remaining = iter(failures_s)
    now_s = 0

    async def loop():
        nonlocal now_s
        if (next_s := next(remaining, None)) is None:
            raise asyncio.CancelledError
        now_s = next_s
        async with asyncio.TaskGroup():
            _normalize("secret")

    loops = supervisor.Supervisor(lambda: now_s)
    with pytest.raises(asyncio.CancelledError):
        await loops.supervise("sweep", loop)

    expected = 'the background task "sweep" keeps failing with ValueError at ipaddress.py from eviction.py'
    assert [re.sub(r":\d+", "", text) for text in loops.list_findings()] == [expected] * is_reported
    now_s += supervisor.WINDOW_S
    assert loops.list_findings() == []
