"""A node notices when one of its loops ends."""

import pytest

from one_node.local_node import local_node
from qkms_node.frontends import listener
from qkms_node.frontends.grpc import callers

pytestmark = pytest.mark.node


@pytest.mark.parametrize(
    ("module", "period", "owner", "step", "name"),
    [
        (listener, "SWEEP_S", listener.Listener, "_enforce_times", "listener crypto"),
        (callers, "CHECK_FILES_S", callers.CertificateCallers, "_reload", "CertificateCallers.watch_files"),
    ],
    ids=["own listener", "grpcio"],
)
async def test_dead_loop_of_a_listener_fails_the_node(tmp_path, monkeypatch, module, period, owner, step, name):
    def fail(_):
        raise LookupError("secret")

    monkeypatch.setattr(module, period, 0.01)
    async with local_node(tmp_path) as local:
        monkeypatch.setattr(owner, step, fail)
        reason = await local.node.wait_failed()
    assert reason.startswith(f"{name}: LookupError at test_node.py:")
    assert "secret" not in reason
