"""Runs a test twice, with the calls of KeyService at each of the two gRPC listeners."""

from math import inf

import pytest

from qkms_client.transport import sender
from qkms_node.api.pipeline import Pipeline


@pytest.fixture(params=["rpc", "crypto"])
def listener(request, monkeypatch):
    """Steers every AsyncClient, and fails the test unless all such calls have arrived at that listener."""
    if request.param == "crypto":
        monkeypatch.setattr(sender, "CROWD", 0)
        monkeypatch.setattr(sender, "RETRY_S", (0, 300))
    else:
        monkeypatch.setattr(sender, "CROWD", inf)
        monkeypatch.setattr(sender, "MIN_RESPONSES", inf)
    used = set()
    submit = Pipeline.submit

    def note(pipeline, call, done):
        if call.operation.name.startswith("KeyService/"):
            used.add(call.caller.listener)
        submit(pipeline, call, done)

    monkeypatch.setattr(Pipeline, "submit", note)
    yield request.param
    assert used == {request.param}
