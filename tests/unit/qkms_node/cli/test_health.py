"""`qkms-node health` asks a running node over its listener, as the probe of a container does."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms_dev.cluster.waits import patient
from qkms_node.cli.health import Unhealthy, ask_health
from qkms_node.config.node import Config
from qkms_node.config.sections import SealSection

pytestmark = pytest.mark.node


@pytest.fixture(autouse=True)
def _patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("qkms_node.cli.health.TIMEOUT_S", patient(5.0))


async def asked(config: Config, aspect: str) -> str:
    try:
        return await asyncio.to_thread(ask_health, config, aspect)
    except Unhealthy as problem:
        return str(problem)


async def test_a_node_is_asked_until_it_serves_and_after_it_has_stopped(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node:
        assert await asked(node.config, "live") == "node-1: live: healthy"

        async def reads() -> bool:
            return await asked(node.config, "read") == "node-1: read: healthy"

        await eventually(reads)
        port = node.config.rpc.listen.rpartition(":")[2]
        everywhere = msgspec.structs.replace(node.config.rpc, listen=f"0.0.0.0:{port}")
        assert await asked(msgspec.structs.replace(node.config, rpc=everywhere), "disk") == "node-1: disk: healthy"
    assert f"node-1 does not answer at {node.config.rpc.listen}" in await asked(node.config, "live")


async def test_a_sealed_node_lives_but_does_not_serve(tmp_path: Path) -> None:
    async with local_node(tmp_path, seal=SealSection(mode="passphrase")) as node:
        assert "live: healthy" in await asked(node.config, "live")
        with pytest.raises(Unhealthy, match="read: not healthy; `qkms status`"):
            await asyncio.to_thread(ask_health, node.config, "read")
        assert "ready: not healthy" in await asked(node.config, "ready")
