"""A node restarts its housekeeping, and stops if it can no longer disconnect revoked callers."""

import asyncio
import os

import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms_client import AsyncClient
from qkms_node.assembly.health import Health
from qkms_node.frontends import listener
from qkms_node.frontends.grpc import callers
from qkms_node.frontends.grpc.eviction import Sweeper
from qkms_node.service.cluster.rejoining import Rejoining
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.maintenance import supervisor
from qkms_node.service.root_store.seals.keyfile import KeyFileSeal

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


@pytest.mark.slow
async def test_failing_housekeeping_is_reported_and_resumes(tmp_path, monkeypatch):
    def fail(*_):
        raise LookupError("secret")

    def count_findings():
        labels = {"code": "task-failing", "severity": "warning"}
        return base.metrics.registry.get_sample_value("qkms_finding", labels)

    monkeypatch.setattr(supervisor, "RESTART_S", 0.01)
    async with local_node(tmp_path) as local:
        base = local.node.base
        failed = asyncio.create_task(local.node.wait_failed())
        await eventually(lambda: base.metrics.health["read"])
        assert not count_findings()
        steps = {Sweeper: "_is_due", Rejoining: "_step", Supersession: "follow_mark", Health: "_update"}
        with monkeypatch.context() as patch:
            for owner, step in steps.items():
                patch.setattr(owner, step, fail)
            names = {"eviction", "rejoining", "role", "health"}
            await eventually(lambda: names <= {text.split('"')[1] for text in base.supervisor.list_findings()})
            assert count_findings()
            assert not base.metrics.health["read"]
        await eventually(lambda: base.metrics.health["read"])
        assert not failed.done()
        failed.cancel()


@pytest.mark.slow
async def test_a_key_file_that_would_fail_the_next_start_is_reported(tmp_path):
    async def read_findings():
        return "".join(each.message for each in (await kms.status()).findings if each.code == "seal-key-changed")

    async with local_node(tmp_path) as local, AsyncClient(local.profile()) as kms:
        path = local.config.seal.key_file
        key = path.read_bytes()
        path.write_bytes(key[::-1])
        assert "replaced by another key" in await read_findings()
        path.unlink()
        assert "cannot be read" in await read_findings()
        path.write_bytes(key)
        assert await read_findings() == ""


def test_a_changed_key_file_is_named_instead_of_its_link_on_the_data_disk(tmp_path):
    real = tmp_path / "secrets" / "seal.key"
    KeyFileSeal(real, "example", "node-1")
    (tmp_path / "seal.key").symlink_to(real)
    seal = KeyFileSeal(tmp_path / "seal.key", "example", "node-1")
    real.write_bytes(os.urandom(32))
    assert seal.check_file() == f"{real} has been replaced by another key"
    real.unlink()
    assert seal.check_file().startswith(f"{real} cannot be read")


def test_a_seal_key_from_a_pipe_is_not_read_again(tmp_path):
    reader, writer = os.pipe()
    os.write(writer, os.urandom(32))
    os.close(writer)
    (tmp_path / "seal.key").symlink_to(f"/dev/fd/{reader}")
    try:
        assert KeyFileSeal(tmp_path / "seal.key", "example", "node-1").check_file() == ""
    finally:
        os.close(reader)
