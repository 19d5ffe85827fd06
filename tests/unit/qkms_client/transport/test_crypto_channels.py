"""Clients use a node's crypto port by themselves, and do without it where they must."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from one_node.local_node import LocalNode, create_key, local_node
from qkms.fs.atomic import replace_durably
from qkms.v1 import crypto_pb2
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.pki import issue
from qkms_client import AsyncClient, Profile, batch, errors
from qkms_client.transport import sender
from qkms_client.transport.flow import Event, Send
from qkms_client.transport.members.node import Port
from qkms_client.transport.methods import method_of
from qkms_client.transport.sender import MIN_RESPONSES
from qkms_dev.cluster.waits import patient
from qkms_node.errors import QkmsError
from qkms_node.frontends.http2.calls import CryptoCalls
from qkms_node.frontends.http2.connection import Connection
from qkms_node.frontends.http2.frames import Code, ConnectionFault
from qkms_node.frontends.listener import Listener
from sdk_rigs.either_client import Sdk

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LocalNode]:
    monkeypatch.setattr(sender, "PROBE_S", patient(5))
    async with a_node(tmp_path) as made:
        yield made


@asynccontextmanager
async def a_node(folder: Path) -> AsyncIterator[LocalNode]:
    async with local_node(folder) as started, started.channel() as channel:
        await create_key(channel, "cards")
        yield started


@pytest.fixture
def there(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The calls that arrive at that listener."""
    arrived: list[str] = []
    begin = CryptoCalls.begin

    def noted(self: CryptoCalls, connection: Any, stream: Any, body: bytes) -> None:
        arrived.append(stream.head.path.rpartition("/")[2])
        begin(self, connection, stream, body)

    monkeypatch.setattr(CryptoCalls, "begin", noted)
    return arrived


async def test_calls_move_there_after_some_responses(node: LocalNode, kind: str, there: list[str]) -> None:
    kms = Sdk(node.profile(), kind)
    for _ in range(MIN_RESPONSES):
        sealed = await kms("encrypt", "cards", b"data")
    assert there == []
    assert (await kms("decrypt", "cards", sealed)).plaintext == b"data"
    assert (await kms("batch", [batch.encrypt("cards", b"data")] * 2))[1].version == 1
    assert (await kms("get_key", "cards")).primary_version == 1
    await asyncio.gather(*(kms("random_bytes", 8) for _ in range(20)))
    assert there == ["Decrypt", "Batch", "GetKey", *["RandomBytes"] * 20]
    await kms.close()


async def test_calls_never_move_to_a_weaker_connection(tmp_path, kind, there, monkeypatch):
    monkeypatch.setattr("qkms_node.frontends.grpc.server.CRYPTO_GROUP", ("x", "y"))  # as a node of 0.1.0
    async with a_node(tmp_path) as node:
        kms = Sdk(node.profile(), kind)
        for _ in range(2 * MIN_RESPONSES):
            await kms("generate_data_key", "cards")
        await kms.close()
    assert there == []


async def test_calls_return_when_it_is_gone(node: LocalNode, kind: str, there: list[str]) -> None:
    kms = Sdk(node.profile(), kind)
    for _ in range(MIN_RESPONSES + 1):
        await kms("encrypt", "cards", b"data")
    await node.node.listeners["crypto"].stop(0)
    for _ in range(3):
        assert (await kms("encrypt", "cards", b"data")).version == 1
    assert there == ["Encrypt"]
    await kms.close()


def test_a_port_that_has_worked_is_soon_tried_again_and_a_blocked_one_ever_more_rarely():
    port = Port()
    is_tried = partial(sender.start_try, port)
    assert list(filter(is_tried, range(771))) == [0, 2, 10, 42, 170, 470, 770]
    sender.reset_tries(port, 770)
    assert list(filter(is_tried, range(771, 800))) == [772, 780]


async def test_a_port_that_cannot_be_reached_is_left_alone(
    tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As behind a firewall, or where only the main port is mapped."""

    async def never(self: Listener) -> None: ...

    monkeypatch.setattr(Listener, "start", never)
    async with a_node(tmp_path) as node:
        kms = Sdk(node.profile(), kind)
        for _ in range(MIN_RESPONSES + 2):
            assert (await kms("encrypt", "cards", b"data")).version == 1
            await kms("enable_key", "cards")
        await kms.close()


async def test_client_that_only_calls_there_loads_a_renewed_certificate(node, kind, there, monkeypatch):
    monkeypatch.setattr("qkms_client.transport.identity.credentials.CHECK_INTERVAL_S", 0)
    profile = node.profile()
    kms = Sdk(profile, kind)
    for _ in range(MIN_RESPONSES + 1):
        await kms("encrypt", "cards", b"data")
    assert there == ["Encrypt"]
    replace_durably(profile.certificate, profile.certificate.read_bytes())
    await kms("encrypt", "cards", b"data")
    assert there == ["Encrypt"]  # on a new main connection
    await kms("encrypt", "cards", b"data")
    assert there == ["Encrypt"] * 2
    await kms.close()


async def move_changes(kms):
    for _ in range(MIN_RESPONSES):
        await kms("get_key", "cards")


async def test_changes_move_there_and_administration_does_not(node, kind, there):
    kms = Sdk(node.profile(), kind)
    await move_changes(kms)
    for _ in range(MIN_RESPONSES + 1):
        await kms("get_topology")
    assert (await kms("rotate_key", "cards", expected_primary_version=1)).version.version == 2
    assert there == ["RotateKey"]
    await kms.close()


CUTS = {
    "reset": lambda connection: connection.abort(),
    "close": lambda connection: connection.close(),
    # gRPC has the status RESOURCE_EXHAUSTED for this code, which would count as a definite refusal.
    "goaway": lambda connection: connection._protocol._fail(ConnectionFault(Code.ENHANCE_YOUR_CALM, "too much")),
}


@pytest.mark.parametrize("how", CUTS)
async def test_a_change_that_is_cut_has_one_effect_and_is_never_denied(node, kind, there, monkeypatch, how):
    pipeline = node.node._listeners.api.pipeline
    moments = [
        (Connection, "_data"),
        (pipeline, "_admit"),
        (node.replica, "propose"),
        (pipeline._delivery, "add"),
        (Connection, "respond"),
    ]
    monkeypatch.setattr(sender, "RETRY_S", (0, 300))
    kms = Sdk(replace(node.profile(), pin_endpoints=True), kind)

    def deny(*_):
        raise QkmsError("PERMISSION_DENIED", "not any more")

    async def rotate_and_cut(owner, name, version, denies_retry=False):
        await move_changes(kms)
        step = getattr(owner, name)
        cut = []

        def cut_first(*given):
            for connection in [each for each in node.node.listeners["crypto"]._open if each.serving and not cut]:
                cut.append(CUTS[how](connection))
            if denies_retry:
                patch.setattr(pipeline, "_admit", deny)
            return step(*given)

        with monkeypatch.context() as patch:
            patch.setattr(owner, name, cut_first)
            rotated = await kms("rotate_key", "cards", expected_primary_version=version)
        assert cut
        return rotated

    for version, moment in enumerate(moments, start=1):
        rotated = await rotate_and_cut(*moment, version)
        assert rotated.version.version == version + 1
    assert rotated.replayed
    with pytest.raises(errors.OutcomeUnknown, match="not any more"):
        await rotate_and_cut(*moments[-1], len(moments) + 1, denies_retry=True)
    assert len(await kms("list_versions", "cards")) == len(moments) + 2
    await kms.close()


def test_a_timeout_ends_only_a_silent_channel_and_never_its_successor(monkeypatch):
    request = crypto_pb2.EncryptRequest()
    step = Send("node-1", method_of(request, crypto_pb2.EncryptResponse), request, 3)
    timeout = Event(9, error=errors.DeadlineExceeded("late"))
    files = issue(OPERATOR)
    client = AsyncClient(Profile({"node-1": "127.0.0.1:1"}, files.ca, files.certificate, files.private_key))
    node = client._shared.nodes["node-1"]
    node.offers = MIN_RESPONSES

    def is_ended(event, begun, successor=None):
        monkeypatch.setattr(sender, "time", SimpleNamespace(monotonic=lambda: begun))
        flow = client._try_crypto_port(node, step)
        next(flow)
        node.crypto.channel = successor or node.crypto.channel
        with pytest.raises(StopIteration):
            flow.send(event)
        return node.crypto.channel is None

    node.crypto.channel = object()
    assert not is_ended(Event(5), begun=4)
    assert not is_ended(timeout, begun=4)
    assert not is_ended(timeout, begun=6, successor=object())
    assert is_ended(timeout, begun=6)
