"""Sets of packets, as IPsec's selectors describe them, and whether some of them cover another.

The traffic from 10.1.0.0/16 to 10.2.0.0/16 is covered by two policies for the halves of 10.2.0.0/16, but not by
one for its TCP packets.
"""

import re
import socket
from collections.abc import Iterable, Iterator
from ipaddress import ip_address, ip_network
from typing import NamedTuple

ANY_PROTOCOL = range(2**8)
ANY_PORT = range(2**16)

_SELECTOR = re.compile(r"(?P<addresses>[^\[]+)(\[(?P<protocol>[^/]+)(/(?P<ports>.+))?\])?")


class Flow(NamedTuple):
    """The packets of an IP version whose fields are all within these ranges."""

    version: range
    sources: range
    destinations: range
    protocols: range = ANY_PROTOCOL
    source_ports: range = ANY_PORT
    destination_ports: range = ANY_PORT


def is_covered(flow: Flow, covers: Iterable[Flow]) -> bool:
    """Whether each packet of a flow belongs to one of the others."""
    rest = [flow]
    for cover in covers:
        rest = [part for each in rest for part in _subtract(each, cover)]
    return not rest


def intersect_flows(one: Flow, other: Flow) -> Flow | None:
    """Returns the packets that belong to both flows, if there are any."""
    common = Flow._make(map(_intersect, one, other, strict=False))
    return common if all(common) else None


def parse_flows(local: str, remote: str, *, widen: bool = False) -> list[Flow]:
    """Returns the outgoing flow, if any, for two selectors of strongSwan, such as `10.1.0.0/16[tcp/http]`.

    Ports that cannot be read, such as the types of ICMP, give no flow. With `widen`, they stand for all ports.
    """
    own, other = _SELECTOR.fullmatch(local), _SELECTOR.fullmatch(remote)
    if not own or not other:
        raise ValueError(f"{local} or {remote} is not a traffic selector")
    (version, sources), (other_version, destinations) = map(
        parse_addresses, (own["addresses"], other["addresses"])
    )
    try:
        protocols = _intersect(_parse_protocol(own["protocol"]), _parse_protocol(other["protocol"]))
        flow = Flow(version, sources, destinations, protocols, _parse_ports(own), _parse_ports(other))
    except OSError:
        if not widen:
            return []
        flow = Flow(version, sources, destinations)
    return [flow] if version == other_version and flow.protocols else []


def parse_addresses(text: str) -> tuple[range, range]:
    """Returns the IP version and the addresses of a network, or of `first..last`. Raises ValueError."""
    if ".." in text:
        first, last = map(ip_address, text.split(".."))
    else:
        network = ip_network(text, strict=False)
        first, last = network[0], network[-1]
    return exactly(first.version), range(int(first), int(last) + 1)


def exactly(number: int) -> range:
    """Returns the range of one number."""
    return range(number, number + 1)


def _parse_protocol(text: str | None) -> range:
    if text in (None, "0"):
        return ANY_PROTOCOL
    return exactly(int(text) if text.isdigit() else socket.getprotobyname(text))


def _parse_ports(selector: re.Match[str]) -> range:
    if not (text := selector["ports"]):
        return ANY_PORT
    if "icmp" in selector["protocol"]:
        raise OSError("ICMP has types in place of ports")
    if numbers := re.fullmatch(r"(\d+)(?:-(\d+))?", text):
        return range(int(numbers[1]), int(numbers[2] or numbers[1]) + 1)
    return exactly(socket.getservbyname(text))


def _intersect(one: range, other: range) -> range:
    return range(max(one.start, other.start), min(one.stop, other.stop))


def _subtract(flow: Flow, cover: Flow) -> Iterator[Flow]:
    """Cuts off, field by field, what lies below and above the cover."""
    common = intersect_flows(flow, cover)
    if common is None:
        yield flow
        return
    for position, (whole, inside) in enumerate(zip(flow, common, strict=True)):
        for outside in filter(None, (range(whole.start, inside.start), range(inside.stop, whole.stop))):
            yield Flow._make((*common[:position], outside, *flow[position + 1 :]))
