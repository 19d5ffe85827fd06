"""Asks Linux which outgoing packets its IPsec policies never send in clear, as `ip xfrm policy` would show.

That a policy exists is not enough. The kernel applies only the matching policy with the lowest priority number,
and none at all to IPv4 packets that leave through an interface with `disable_xfrm`.
"""

import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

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
# From linux/rtnetlink.h.
_NETLINK_ROUTE, _GET_ROUTE, _UNICAST, _DESTINATION, _INTERFACE = 0, 26, 1, 1, 4
_ROUTE = struct.Struct("8BI")
_SETTINGS = Path("/proc/sys/net/ipv4/conf")


class Policy(NamedTuple):
    """A policy for outgoing packets. `holds`: it blocks them, or sends them only through an SA."""

    flow: Flow
    priority: int
    holds: bool


def list_policies() -> list[Policy]:
    """Returns the policies for outgoing packets. Raises OSError; needs CAP_NET_ADMIN.

    Omits a holding policy that applies only to packets with a mark or for an interface: the others pass it by.
    """
    return [policy for message in _dump(_NETLINK_XFRM, _GET_POLICY) if (policy := _parse_policy(message))]


def list_exempt_routes() -> Iterator[tuple[str, Flow]]:
    """Yields the setting and the packets of each route that may leave by an interface with `disable_xfrm`.

    All routing tables count, and so does a route that a more specific one hides now. Raises OSError.
    """
    names = {number: name for number, name in socket.if_nameindex() if name != "lo"}
    folders = {folder.name for folder in _SETTINGS.iterdir()}  # an interface without IPv4 has none
    settings = {
        number: setting for number, name in names.items() if name in folders and (setting := _find_exemption(name))
    }
    if not settings:
        return
    for message in _dump(_NETLINK_ROUTE, _GET_ROUTE, bytes([socket.AF_INET]).ljust(_ROUTE.size, b"\0")):
        _, bits, *_, kind, _ = _ROUTE.unpack_from(message)
        attributes = dict(_split(message[_ROUTE.size :], _ATTRIBUTE))
        # A route with several next hops names no interface here, so it may use any.
        used = struct.unpack("I", attributes[_INTERFACE]) if _INTERFACE in attributes else names
        destinations = _span(int.from_bytes(attributes.get(_DESTINATION, b"")), 32 - bits)
        for number in settings.keys() & used if kind == _UNICAST else ():
            yield settings[number], Flow(exactly(4), range(2**32), destinations)


def _find_exemption(interface: str) -> str:
    """Returns the name of the setting that switches IPsec off at an interface; empty if there is none."""
    for name in ("all", interface):
        if int((_SETTINGS / name / "disable_xfrm").read_text()):
            return f"net.ipv4.conf.{name.replace('.', '/')}.disable_xfrm"
    return ""


def _dump(protocol: int, request: int, arguments: bytes = b"") -> Iterator[bytes]:
    if not hasattr(socket, "AF_NETLINK"):
        raise OSError("this system is not Linux")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(10)
        kernel.send(_HEADER.pack(_HEADER.size + len(arguments), request, _REQUEST_DUMP, 1, 0) + arguments)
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


def _parse_policy(message: bytes) -> Policy | None:
    destination, source, ports, family, destination_bits, source_bits, protocol, interface, *rest = (
        _POLICY.unpack_from(message)
    )
    priority, _, direction, action = rest[-6:-2]
    attributes = dict(_split(message[_POLICY.size :], _ATTRIBUTE))
    needs_sa = 0 in attributes.get(_TEMPLATES, b"")[_OPTIONAL_AT::_TEMPLATE_BYTES]
    is_conditional = interface or _MARK in attributes or _INTERFACE_ID in attributes
    holds = action == _BLOCK or needs_sa
    if direction != _OUT or (holds and is_conditional):
        return None
    version, size = (4, 4) if family == socket.AF_INET else (6, 16)
    destination_port, destination_mask, source_port, source_mask = _PORTS.unpack(ports)
    flow = Flow(
        exactly(version),
        _span(int.from_bytes(source[:size]), 8 * size - source_bits),
        _span(int.from_bytes(destination[:size]), 8 * size - destination_bits),
        exactly(protocol) if protocol else ANY_PROTOCOL,
        _span(source_port, 16 - source_mask.bit_count()),
        _span(destination_port, 16 - destination_mask.bit_count()),
    )
    return Policy(flow, priority, holds)


def _span(number: int, free_bits: int) -> range:
    first = number >> free_bits << free_bits
    return range(first, first + (1 << free_bits))
