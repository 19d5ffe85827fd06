"""A backlog of one method delays no other method, its calls can be dropped, and calls that expire are counted."""

import asyncio
import os
import threading
import time

import grpc
import httpx
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from basics.eventually import eventually
from one_node.local_node import ALICE, create_key, credentials, local_node
from qkms.v1 import cluster_pb2, cluster_pb2_grpc, crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import MetricsSection

pytestmark = [pytest.mark.node, pytest.mark.slow]

BACKLOG = 1_000
ENCRYPT = crypto_pb2.EncryptRequest(name="keys/cards", plaintext=b"text")


async def test_other_methods_overtake_a_backlog(tmp_path):
    async with local_node(tmp_path) as node, node.channel() as first:
        await create_key(first, "cards")
        trusted = credentials(node.authority.issue(ALICE), node.authority.certificate_path)
        with grpc.secure_channel(node.address, trusted) as channel:
            keys = key_pb2_grpc.KeyServiceStub(channel)
            await asyncio.to_thread(keys.ListKeys, key_pb2.ListKeysRequest())
            # The node shares this event loop, so it takes no call before the next await.
            backlog = [keys.ListKeys.future(key_pb2.ListKeysRequest()) for _ in range(BACKLOG)]
            others = [
                cluster_pb2_grpc.ClusterServiceStub(channel).GetStatus.future(cluster_pb2.GetStatusRequest()),
                crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt.future(ENCRYPT),
                keys.GetKey.future(key_pb2.GetKeyRequest(name="keys/cards")),
                health_pb2_grpc.HealthStub(channel).Check.future(health_pb2.HealthCheckRequest()),
            ]
            ended = []
            for each in (*backlog, *others):
                each.add_done_callback(ended.append)
            await asyncio.to_thread(lambda: [each.result(patient(20)) for each in (*backlog, *others)])
    assert set(others) <= set(ended[: BACKLOG // 2])


async def test_a_node_with_a_short_queue_drops_the_calls_behind_a_stall(tmp_path):
    """grpcio ignores an option whose name it does not know."""
    async with local_node(tmp_path, rpc={"max_queued_ms": 1_000}) as node, node.channel() as first:
        await create_key(first, "cards")
        trusted = credentials(node.authority.issue(ALICE), node.authority.certificate_path)
        with grpc.secure_channel(node.address, trusted) as channel:
            encrypt = crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt
            await asyncio.to_thread(encrypt, ENCRYPT)
            backlog = [encrypt.future(ENCRYPT) for _ in range(20)]
            time.sleep(1 + patient(0.5))  # noqa: ASYNC251 - stalls the node, which shares this event loop
            codes = await asyncio.to_thread(lambda: {each.code() for each in backlog})
            assert codes - {grpc.StatusCode.OK} == {grpc.StatusCode.CANCELLED}
            assert (await asyncio.to_thread(encrypt, ENCRYPT)).ciphertext


@pytest.mark.parametrize("listener", ["rpc", "crypto"])
@pytest.mark.parametrize("stage", ["request", "ledger", "audit"])
async def test_a_call_that_expires_is_counted_once_whatever_it_waits_for(tmp_path, monkeypatch, stage, listener):
    metrics = MetricsSection(listen=f"127.0.0.1:{free_ports(1)[0]}")
    request = crypto_pb2.EncryptRequest()
    request.CopyFrom(ENCRYPT)
    disk_returns = threading.Event()
    async with (
        local_node(tmp_path, metrics=metrics) as node,
        node.channel() as main,
        node.crypto_channel() as crypto,
        httpx.AsyncClient(timeout=patient(5), trust_env=False) as http,
    ):

        async def read_counts():
            lines = (await http.get(f"http://{metrics.listen}/metrics")).text.splitlines()
            return [line for line in lines if line.startswith("qkms_rpc_abandoned_total")]

        await create_key(main, "cards")
        watch = key_pb2_grpc.KeyServiceStub(main).WatchKeys(key_pb2.WatchKeysRequest())
        await watch.read()
        watch.cancel()  # the usual end of a watch, which must not count
        channel = crypto if listener == "crypto" else main
        stub = crypto_pb2_grpc.CryptoServiceStub(channel)
        await stub.Encrypt(request)
        if stage == "request":
            expiring = channel.stream_unary("/qkms.v1.CryptoService/Encrypt")(timeout=0.7)
        elif stage == "audit":
            monkeypatch.setattr(os, "fdatasync", lambda _: disk_returns.wait(20))
            expiring = stub.Encrypt(request, timeout=0.7)
        else:
            request.consistency.level = "AT_LEAST"
            request.consistency.revision = 10_000
            expiring = stub.Encrypt(request, timeout=0.7)
        assert await expiring.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        await eventually(read_counts)
        disk_returns.set()
        assert await read_counts() == ['qkms_rpc_abandoned_total{method="CryptoService/Encrypt"} 1.0']
