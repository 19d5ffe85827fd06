"""Asks Linux which outgoing packets its IPsec policies never send in clear, as `ip xfrm policy` would show."""

import os
import socket
import struct
from collections.abc import Iterator

from qkms_client.agent.flows import ANY_PROTOCOL, Flow, exactly

# From linux/netlink.h and linux/xfrm.h.
_NETLINK_XFRM, _GET_POLICY, _REQUEST_DUMP, _ERROR, _DONE = 6, 0x15, 0x301, 2, 3
_TEMPLATES, _MARK, _INTERFACE_ID = 5, 21, 31
_OUT, _BLOCK = 1, 1
_HEADER = struct.Struct("IHHII")
_ATTRIBUTE = struct.Struct("HH")
_PORTS = struct.Struct("!4H")
_POLICY = struct.Struct("16s16s8sHBBBiI12QIIBBBB0Q")
_TEMPLATE_BYTES, _OPTIONAL_AT = 64, 50


def list_held_flows() -> list[Flow]:
    """Returns the flows that a policy blocks, or sends only through an SA. Raises OSError; needs CAP_NET_ADMIN.

    Omits a policy that applies only to packets with a mark or for an interface: the others pass it by.
    """
    return [flow for message in _dump() if (flow := _parse_policy(message))]


def _dump() -> Iterator[bytes]:
    if not hasattr(socket, "AF_NETLINK"):
        raise OSError("this system is not Linux")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_XFRM) as kernel:
        kernel.settimeout(10)
        kernel.send(_HEADER.pack(_HEADER.size, _GET_POLICY, _REQUEST_DUMP, 1, 0))
        while True:
            for kind, body in _split(kernel.recv(2**16), _HEADER):
                if kind not in (_ERROR, _DONE):
                    yield body
                elif code := -struct.unpack_from("i", body)[0]:
                    raise OSError(code, os.strerror(code))
                else:
                    return


def _split(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    """Yields the type and body of each message or attribute. Both are padded to 4 bytes."""
    offset = 0
    while offset < len(data):
        length, kind, *_ = header.unpack_from(data, offset)
        yield kind, data[offset + header.size : offset + length]
        offset += (length + 3) & ~3


def _parse_policy(message: bytes) -> Flow | None:
    destination, source, ports, family, destination_bits, source_bits, protocol, interface, *rest = (
        _POLICY.unpack_from(message)
    )
    direction, action = rest[-4:-2]
    attributes = dict(_split(message[_POLICY.size :], _ATTRIBUTE))
    needs_sa = 0 in attributes.get(_TEMPLATES, b"")[_OPTIONAL_AT::_TEMPLATE_BYTES]
    is_conditional = interface or _MARK in attributes or _INTERFACE_ID in attributes
    if direction != _OUT or is_conditional or not (action == _BLOCK or needs_sa):
        return None
    version, size = (4, 4) if family == socket.AF_INET else (6, 16)
    destination_port, destination_mask, source_port, source_mask = _PORTS.unpack(ports)
    return Flow(
        exactly(version),
        _span(int.from_bytes(source[:size]), 8 * size - source_bits),
        _span(int.from_bytes(destination[:size]), 8 * size - destination_bits),
        exactly(protocol) if protocol else ANY_PROTOCOL,
        _span(source_port, 16 - source_mask.bit_count()),
        _span(destination_port, 16 - destination_mask.bit_count()),
    )


def _span(number: int, free_bits: int) -> range:
    first = number >> free_bits << free_bits
    return range(first, first + (1 << free_bits))
