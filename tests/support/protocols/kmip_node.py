"""A real node in this process, and a client that sends it KMIP messages item by item."""

import asyncio
import ssl
from contextlib import asynccontextmanager

from one_node.local_node import ALICE, BOB, local_node
from qkms_client import AsyncClient
from qkms_dev.cluster.ports import free_ports
from qkms_node.config.sections import Rule
from qkms_node.config.tls import IntegrationsSection, ListenerSection
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure

SYMMETRIC = Item(Tag.OBJECT_TYPE, Type.ENUMERATION, 2)
RULES = (
    Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("keys.create",), keys=("*",)),
)


def attribute(name, value, kind=Type.TEXT):
    return structure(
        Tag.ATTRIBUTE, [Item(Tag.ATTRIBUTE_NAME, Type.TEXT, name), Item(Tag.ATTRIBUTE_VALUE, kind, value)]
    )


def named(name, kind=1):
    value = (Item(Tag.NAME_VALUE, Type.TEXT, name), Item(Tag.NAME_TYPE, Type.ENUMERATION, kind))
    return attribute("Name", value, Type.STRUCTURE)


def creation(*attributes):
    return Operation.CREATE, SYMMETRIC, structure(Tag.TEMPLATE_ATTRIBUTE, attributes)


class Kmip:
    """An operation is its number, followed by the fields of its payload."""

    def __init__(self, node, port, sdk):
        self.node = node
        self.port = port
        self.sdk = sdk

    async def send(self, *operations, version=(1, 4), option=None, caller=ALICE, header=()):
        """Returns the batch items of the response. `header`: further fields of the request's."""
        tags = (Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR)
        numbers = [Item(tag, Type.INTEGER, number) for tag, number in zip(tags, version, strict=True)]
        chosen = Item(Tag.BATCH_ERROR_CONTINUATION_OPTION, Type.ENUMERATION, option) if option else None
        header = structure(Tag.REQUEST_HEADER, [structure(Tag.PROTOCOL_VERSION, numbers), *header, chosen])
        items = [
            structure(
                Tag.BATCH_ITEM,
                [Item(Tag.OPERATION, Type.ENUMERATION, number), structure(Tag.REQUEST_PAYLOAD, payload)],
            )
            for number, *payload in operations
        ]
        material = self.node.authority.issue(caller)
        context = ssl.create_default_context(cafile=material.ca)
        context.load_cert_chain(material.certificate, material.private_key)
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=context)
        try:
            writer.write(encode(structure(Tag.REQUEST_MESSAGE, [header, *items])))
            head = await reader.readexactly(8)
            return list(decode(head + await reader.readexactly(int.from_bytes(head[4:]))).all(Tag.BATCH_ITEM))
        finally:
            writer.close()
            await writer.wait_closed()

    async def attempt(self, *operations, **options):
        """Returns the reason of each failure, and None for each success."""
        return [item.read(Tag.RESULT_REASON, Type.ENUMERATION) for item in await self.send(*operations, **options)]

    async def call(self, *operation, **options):
        [item] = await self.send(operation, **options)
        assert item.read(Tag.RESULT_MESSAGE, Type.TEXT) is None
        return item.get(Tag.RESPONSE_PAYLOAD)

    async def create(self, *attributes):
        return (await self.call(*creation(*attributes))).get(Tag.UNIQUE_IDENTIFIER)

    async def locate(self, *fields, **options):
        return list((await self.call(Operation.LOCATE, *fields, **options)).all(Tag.UNIQUE_IDENTIFIER))


@asynccontextmanager
async def kmip_node(folder, ledger=None):
    [port] = free_ports(1)
    section = IntegrationsSection(kmip=ListenerSection(listen=f"127.0.0.1:{port}"))
    async with (
        local_node(folder, RULES, integrations=section, ledger=ledger) as node,
        AsyncClient(node.profile()) as sdk,
    ):
        await node.node.wait_root()
        yield Kmip(node, port, sdk)
