"""Moves the listeners that a node inherits to its own machine."""

import errno
import socket
from collections.abc import Callable, Iterable, Sequence

from qkms.addresses import is_wildcard, split_address
from qkms_node.config.inheritance import Origin
from qkms_node.config.sections import Member
from qkms_qkd.topology.addresses import format_host, is_local, parse_ip

PORT_STEP = 10
"""The distance between the nodes of one machine."""
MAX_PORT = 65_535
FIRST_PORT = 1_024


class Listeners:
    """Chooses the addresses of the listeners that the new node `me` inherits.

    A listener keeps its port, so that load balancers and firewalls need no new rule. On a machine with several
    members, it keeps its offset from the Raft port instead. If that port is taken, a free one is chosen.

    Args:
        host: The host of the node's gRPC listener.
        reserved: The addresses of its other listeners.
    """

    def __init__(
        self,
        origin: Origin,
        me: Member,
        members: Sequence[Member],
        host: str,
        reserved: Iterable[str],
        is_taken: Callable[[str, int], bool],
    ) -> None:
        self._host = host
        self._origin_hosts = {split_address(address)[0] for address in (origin.raft_address, origin.rpc_address)}
        neighbours = [m for m in members if m.id != me.id and share_machine(m.rpc_address, me.rpc_address)]
        is_shared = bool(neighbours) or share_machine(origin.rpc_address, me.rpc_address)
        distance = split_address(me.raft_address)[1] - split_address(origin.raft_address)[1]
        self._shift = distance if is_shared else 0
        others = (address for m in neighbours for address in (m.raft_address, m.rpc_address))
        self._used = {split_listen(address) for address in (*reserved, *others)}
        self._is_taken = is_taken

    def move(self, address: str) -> tuple[str, str]:
        """Returns the new address of an inherited listener, and what the operator should check, if anything."""
        old_host, old_port = split_listen(address)
        host, doubt = self._move_host(old_host)
        if not old_port:
            return f"{format_host(host)}:0", doubt
        port = wanted = old_port + self._shift if FIRST_PORT <= old_port + self._shift <= MAX_PORT else old_port
        while self._is_used(host, port) or self._is_taken(host, port):
            port = port + PORT_STEP if port + PORT_STEP <= MAX_PORT else FIRST_PORT + (port + 1) % PORT_STEP
        self._used.add((host, port))
        return f"{format_host(host)}:{port}", doubt or (f"port {wanted} is taken" if port != wanted else "")

    def _move_host(self, host: str) -> tuple[str, str]:
        if is_wildcard(host):
            return host, ""
        if is_local(host):
            # Nodes that share a machine may have a loopback address each.
            is_own = host in self._origin_hosts and parse_ip(self._host) is not None and is_local(self._host)
            return self._host if is_own else host, ""
        if host in self._origin_hosts:
            return self._host, ""
        return self._host, f"it was on another interface, {host}"

    def _is_used(self, host: str, port: int) -> bool:
        hosts = [used_host for used_host, used_port in self._used if used_port == port]
        return any(each == host or not _is_specific(each) or not _is_specific(host) for each in hosts)


def split_listen(address: str) -> tuple[str, int]:
    """Like `split_address`, but allows port 0, which selects a free port. Raises ValueError."""
    return (address[:-2].strip("[]"), 0) if address.endswith(":0") else split_address(address)


def share_machine(one: str, other: str) -> bool:
    """Whether two addresses (host:port) are known to be on one machine."""
    hosts = {split_address(one)[0], split_address(other)[0]}
    return len(hosts) == 1 or all(map(is_local, hosts))


def is_bound(host: str, port: int) -> bool:
    """Whether a process of this machine has the port. False for an address of another machine."""
    ip = parse_ip(host)
    try:
        with socket.socket(socket.AF_INET6 if ip is not None and ip.version == 6 else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("" if ip is None else host, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def _is_specific(host: str) -> bool:
    return parse_ip(host) is not None and not is_wildcard(host)
