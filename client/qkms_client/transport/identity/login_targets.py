"""Chooses where to log in: at the profile's addresses, and then at the members that the client has learned. Pure.

A node announces its own enrolment listener from 0.3.0 on. For any other member, the client tries the ports that a
replacement inherits: those of the profile's addresses, and the usual one beside the gRPC port. The token is
sent only once that very node has proved its identity there, and never to a known witness.
"""

import random
from collections.abc import Sequence

from qkms_client.transport.members.directory import Directory, read_host
from qkms_client.transport.members.endpoint import Endpoint
from qkms_client.types.frozen import frozen

PORT_DISTANCE = 2
"""From a node's gRPC port to its enrolment port, as `qkms-node init` chooses them."""

_WILDCARDS = ("0.0.0.0", "[::]")  # noqa: S104


@frozen
class Target:
    """An enrolment listener.

    Attributes:
        node: The id that it must prove. It is empty for an address of the profile.
        witnesses: The ids that it must not have, because an address of the profile may lead to any member.
    """

    address: str
    node: str = ""
    witnesses: frozenset[str] = frozenset()


def list_targets(listed: Sequence[str], directory: Directory | None, rng: random.Random) -> list[Target]:
    """The listeners in the order in which to ask them. Those on machines that have left the cluster come last."""
    witnesses = directory.witnesses if directory else frozenset()
    own = [Target(address, witnesses=witnesses) for address in rng.sample(listed, len(listed))]
    if directory is None:
        return own
    members = directory.list_by_health()
    former = directory.list_former_hosts()
    known = [Target(_locate(one), node) for node, one in members.items() if one.enrol_address]
    likely = [
        Target(address, node)
        for node, one in members.items()
        if one.enrol_address is None
        for address in _list_likely(one, listed)
    ]
    learned = [target for target in (*known, *likely) if target.address not in listed]
    return sorted((*own, *learned), key=lambda target: read_host(target.address) in former)


def _locate(member: Endpoint) -> str:
    host, _, port = (member.enrol_address or "").rpartition(":")
    return f"{read_host(member.address) if host in _WILDCARDS else host}:{port}"


def _list_likely(member: Endpoint, listed: Sequence[str]) -> list[str]:
    ports = [_read_port(member.address) + PORT_DISTANCE, *map(_read_port, listed)]
    return [f"{read_host(member.address)}:{port}" for port in dict.fromkeys(ports) if port < 65_536]


def _read_port(address: str) -> int:
    return int(address.rpartition(":")[2])
