"""The KMIP server survives any bytes, and answers every message in its own form."""

import asyncio
import random
import ssl

import pytest

from qkms_chaos.cluster.ports import free_ports
from qkms_node.frontends.kmip.api import KmipApi
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.server import KmipServer
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure
from qkms_node.pki import Authority, Identity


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
    return KmipApi(objects=None, version="1")


async def test_versions_are_agreed_on(api):
    status, _, payload = result(await api.answer("alice", message(Operation.DISCOVER_VERSIONS)))
    assert (status, len(payload.value)) == (0, 7)
    assert result(await api.answer("alice", message(Operation.QUERY, (3, 0))))[:2] == (1, 4)
    assert result(await api.answer("alice", message(99)))[:2] == (1, 5)


async def test_any_message_is_answered(api):
    chance, valid = random.Random(2), message(Operation.QUERY)
    for _ in range(2_000):
        data = bytearray(valid)
        for _ in range(chance.randrange(1, 5)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        assert result(await api.answer("alice", bytes(data)))[0] in (0, 1)


async def test_a_connection_carries_many_messages_until_one_is_too_long(api, tmp_path):
    authority = Authority(tmp_path)
    own, theirs = authority.issue(Identity("node", "node-1")), authority.issue(Identity("service", "disks"))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=own.ca)
    context.load_cert_chain(own.certificate, own.private_key)
    context.verify_mode = ssl.CERT_REQUIRED
    trusted = ssl.create_default_context(cafile=own.ca)
    trusted.load_cert_chain(theirs.certificate, theirs.private_key)
    server, [port] = KmipServer(api.answer), free_ports(1)
    await server.start("127.0.0.1", port, context)
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusted)
    for _ in range(3):
        writer.write(message(Operation.QUERY))
        head = await reader.readexactly(8)
        assert result(head + await reader.readexactly(int.from_bytes(head[4:], "big")))[0] == 0
    writer.write(b"\x42\x00\x78\x01\xff\xff\xff\xff")
    assert await reader.read() == b""
    writer.close()
    await server.stop(1.0)
