"""The KMIP server survives any bytes, and answers every message in its own form."""

import asyncio
import random

import pytest

from basics.eventually import eventually
from protocols.listening import listening
from qkms_node.api.limiter import Budget
from qkms_node.frontends.kmip.api import KmipApi
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.server import KmipConnection
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure


def message(operation, version=(1, 4), payload=()):
    numbers = [
        Item(tag, Type.INTEGER, number)
        for tag, number in zip((Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR), version, strict=True)
    ]
    header = structure(Tag.REQUEST_HEADER, [structure(Tag.PROTOCOL_VERSION, numbers)])
    asked = [Item(Tag.OPERATION, Type.ENUMERATION, operation), structure(Tag.REQUEST_PAYLOAD, payload)]
    return encode(structure(Tag.REQUEST_MESSAGE, [header, structure(Tag.BATCH_ITEM, asked)]))


def result(answer):
    """The status, reason and payload of the only operation."""
    item = decode(answer).get(Tag.BATCH_ITEM)
    reason = item.read(Tag.RESULT_REASON, Type.ENUMERATION)
    return item.read(Tag.RESULT_STATUS, Type.ENUMERATION), reason, item.get(Tag.RESPONSE_PAYLOAD)


@pytest.fixture
def api():
    return KmipApi(objects=None)


async def test_versions_are_agreed_on(api):
    status, _, payload = result(await api.respond("alice", message(Operation.DISCOVER_VERSIONS)))
    assert (status, len(payload.value)) == (0, 7)
    assert result(await api.respond("alice", message(Operation.QUERY, (3, 0))))[:2] == (1, 4)
    assert result(await api.respond("alice", message(99)))[:2] == (1, 5)


async def test_any_message_is_answered(api):
    chance = random.Random(2)
    valid = message(Operation.QUERY)
    for _ in range(2_000):
        data = bytearray(valid)
        for _ in range(chance.randrange(1, 5)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        assert result(await api.respond("alice", bytes(data)))[0] in (0, 1)


async def test_a_connection_carries_many_messages_until_one_is_too_long(api, tmp_path):
    async with listening(tmp_path, lambda: KmipConnection(api, Budget(1, 1, "bytes"))) as served:
        await converse(*await served.connect(served.client("disks")))


async def converse(reader, writer):
    for _ in range(3):
        writer.write(message(Operation.QUERY))
        head = await reader.readexactly(8)
        assert result(head + await reader.readexactly(int.from_bytes(head[4:], "big")))[0] == 0
    writer.write(b"\x42\x00\x78\x01\xff\xff\xff\xff")
    assert await reader.read() == b""
    writer.close()


async def test_message_is_charged_until_it_is_answered(api, tmp_path, monkeypatch):
    budget = Budget(1 << 20, 1 << 20, "bytes")
    begun = asyncio.Event()
    go_on = asyncio.Event()

    async def answer(_caller, _message):
        begun.set()
        await go_on.wait()
        return b"!"

    monkeypatch.setattr(api, "respond", answer)
    async with listening(tmp_path, lambda: KmipConnection(api, budget)) as served:
        reader, writer = await served.connect(served.client("disks"))
        writer.write(b"\x42\x00\x78\x01" + (10_000).to_bytes(4) + bytes(10_000))
        await begun.wait()
        assert budget.used == 2 * 10_008
        go_on.set()
        assert await reader.read(1) == b"!"
        await eventually(lambda: budget.used == 0)


def zeros(size):
    return b"\x42\x00\x78\x01" + size.to_bytes(4) + bytes(size)


@pytest.fixture
def terse(api, monkeypatch):
    """Answers `!`, and refuses with `?`."""

    async def answer(_caller, _message):
        return b"!"

    async def refuse(_caller, _error):
        return b"?"

    monkeypatch.setattr(api, "respond", answer)
    monkeypatch.setattr(api, "refuse", refuse)
    return api


async def test_messages_beyond_the_budget_wait_unread(terse, tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.api.intake.WAIT_S", 3600)
    budget = Budget(4 << 20, 4 << 20, "bytes")
    data = zeros(900_000)
    peers = []
    async with listening(tmp_path, lambda: KmipConnection(terse, budget)) as served:
        for _ in range(5):  # two fit
            before = budget.used
            peers.append(await served.connect(served.client("disks")))
            peers[-1][1].write(data[:5_000])
            await eventually(lambda before=before: budget.used > before)
        for _, writer in reversed(peers):
            writer.write(data[5_000:] + data)
        assert [await reader.readexactly(2) for reader, _ in peers] == [b"!!"] * 5
        await eventually(lambda: budget.used == 0)


@pytest.mark.parametrize("size", [5_000, 900_000])
async def test_connection_goes_on_after_a_message_that_did_not_fit(terse, tmp_path, size):
    budget = Budget(9_000, 9_000, "bytes")
    async with listening(tmp_path, lambda: KmipConnection(terse, budget)) as served:
        reader, writer = await served.connect(served.client("disks"))
        for data, expected in [(zeros(size) * 2, b"??"), (zeros(8), b"!")] * 2:
            writer.write(data)
            assert await reader.readexactly(len(expected)) == expected
        assert budget.used == 0
