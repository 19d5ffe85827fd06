"""Sends single KMIP messages of any version to a real node, encoded by PyKMIP."""

import socket
import ssl

from protocols.pykmip import AttributeFactory, Name, enums
from qkms_node.frontends.kmip.names import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure


def named(name):
    value = Name.create(name, enums.NameType.UNINTERPRETED_TEXT_STRING)
    return AttributeFactory().create_attribute(enums.AttributeType.NAME, value)


class Wire:
    """Sends single messages of any version, which PyKMIP cannot for the newest."""

    def __init__(self, faces, version):
        context = ssl.create_default_context(cafile=faces["kmip"]["ca"])
        context.load_cert_chain(faces["kmip"]["certificate"], faces["kmip"]["private_key"])
        host, port = faces["kmip"]["address"].split(":")
        self._socket = context.wrap_socket(socket.create_connection((host, int(port))), server_hostname=host)
        self._version = version

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._socket.close()

    def ask(self, operation, *payload):
        """The reason of a refusal, or None; and the payload of the answer."""
        numbers = zip((Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR), self._version, strict=True)
        version = structure(Tag.PROTOCOL_VERSION, [Item(tag, Type.INTEGER, value) for tag, value in numbers])
        header = structure(Tag.REQUEST_HEADER, [version, Item(Tag.BATCH_COUNT, Type.INTEGER, 1)])
        asked = [Item(Tag.OPERATION, Type.ENUMERATION, operation), structure(Tag.REQUEST_PAYLOAD, payload)]
        self._socket.sendall(encode(structure(Tag.REQUEST_MESSAGE, [header, structure(Tag.BATCH_ITEM, asked)])))
        head = self._read(8)
        answer = decode(head + self._read(int.from_bytes(head[4:], "big")))
        item = answer.get(Tag.BATCH_ITEM)
        return item.read(Tag.RESULT_REASON, Type.ENUMERATION), item.get(Tag.RESPONSE_PAYLOAD)

    def _read(self, size):
        content = b""
        while len(content) < size:
            content += self._socket.recv(size - len(content))
        return content
