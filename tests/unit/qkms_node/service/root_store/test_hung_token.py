"""A PKCS #11 token that hangs blocks neither calls, nor sealing, nor the end of the node."""

import asyncio
from pathlib import Path

import pytest

from basics.eventually import eventually
from hsms.hanging_token import token as token
from one_node.local_node import local_node
from one_node.root_waits import settled
from qkms_client import AsyncClient
from qkms_client import errors as e
from qkms_dev.cluster.config import EVERY_NODE
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import world_of
from qkms_node.keys.secret import RootSecret
from qkms_node.service.root_store.roots import RootStore, RootStoreError
from qkms_node.service.root_store.seals import hsm
from qkms_node.service.root_store.seals.factory import SealFactory

pytestmark = [pytest.mark.node, pytest.mark.slow]


def wait_ended(pid):
    def probe():
        try:
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
        except FileNotFoundError, ProcessLookupError:
            return
        if state != "Z":
            raise NotYet("it runs")

    wait_for("the token's process to end", probe, 30)


async def test_node_serves_and_seals_while_a_write_hangs(tmp_path, token, monkeypatch):
    monkeypatch.setattr(hsm, "TIMEOUT_S", 3_600)
    async with local_node(tmp_path, seal=token.section) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        await kms.create_key("payments")
        token.hang()
        await kms.rotate_root(expected_epoch=1)
        pid = await asyncio.to_thread(token.wait_hung)
        ciphertext = (await kms.encrypt("payments", b"data")).ciphertext
        assert (await kms.seal("node-1")).sealed
        assert node.roots().held() == []
        await asyncio.to_thread(wait_ended, pid)
        token.recover()
        assert not (await kms.unseal("node-1")).sealed
        assert (await kms.decrypt("payments", ciphertext)).plaintext == b"data"


async def test_late_response_does_not_unseal(tmp_path, token, monkeypatch):
    monkeypatch.setattr(hsm, "TIMEOUT_S", 3_600)
    async with local_node(tmp_path, seal=token.section) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        first = node.roots()._seal._worker.process.pid
        await kms.seal("node-1")
        await asyncio.to_thread(wait_ended, first)
        token.hang()
        unsealing = asyncio.create_task(kms.unseal("node-1", timeout=patient(60)))
        pid = await asyncio.to_thread(token.wait_hung)
        assert (await kms.seal("node-1")).sealed
        token.recover()
        with pytest.raises(e.SealUnusable, match="sealed again"):
            await unsealing
        await asyncio.to_thread(wait_ended, pid)
        assert (await kms.status("node-1")).seal.sealed


async def test_write_times_out_and_the_session_survives(tmp_path, token, monkeypatch):
    def open_store():
        return RootStore(tmp_path, SealFactory(token.section, "test", "node-1"), "test", "node-1")

    roots = open_store()
    await roots.store(1, b"one", RootSecret(bytes(32)))
    token.hang()
    with monkeypatch.context() as patch:
        patch.setattr(hsm, "TIMEOUT_S", 0.1)
        with pytest.raises(RootStoreError, match="has not responded"):
            await roots.store(2, b"two", RootSecret(bytes(32)))
    with pytest.raises(RootStoreError, match="has not responded"):
        await roots.erase([(1, b"one")])
    assert roots.held() == [], "a root that is not durable must not be confirmed"
    token.recover()

    async def erased():
        try:
            await roots.erase([])
        except RootStoreError:
            return False
        return True

    await eventually(erased)
    roots.wipe()
    again = open_store()
    assert again.held() == []
    again.wipe()


@pytest.mark.cluster
@pytest.mark.parametrize("end", ["terminate", "kill"])
def test_node_and_token_process_end_while_a_write_hangs(tmp_path, token, end):
    seal = {"mode": "pkcs11", "key_file": None, "token_label": "qkms"}
    seal |= {"module": str(token.section.module), "secret_file": str(token.section.secret_file)}
    settings = {EVERY_NODE: {"seal": seal, "qkd": None, "root": {"policy": "pqc_only"}}}
    with Cluster(open_layout(tmp_path / "cluster", nodes=1), None, settings) as cluster:
        cluster.prepare()
        cluster.start_members(cluster.nodes)
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            token.hang()
            world.operator.rotate_root(expected_epoch=1)
            pid = token.wait_hung()
        assert not getattr(cluster.nodes["node-1"], end)()
        wait_ended(pid)
