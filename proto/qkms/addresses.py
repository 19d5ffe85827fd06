"""Network addresses in configuration files and the API: `host:port`, with IPv6 in brackets."""

import re
from ipaddress import ip_address

_HOST_NAME = re.compile(r"([\w-]{1,63}\.)*(?!\d+\.?$)[\w-]{1,63}\.?", re.ASCII)


def is_host(text: str) -> bool:
    """Whether this is an IP address or a host name. 10.0.0.300 is neither, because no name ends in a number."""
    try:
        ip_address(text)
    except ValueError:
        return _HOST_NAME.fullmatch(text) is not None
    return True


def is_wildcard(host: str) -> bool:
    """Whether a host, with or without brackets, means every address of the machine."""
    return _normalize(host.strip("[]")) in ("0.0.0.0", "::")  # noqa: S104


def is_same_address(one: str, other: str) -> bool:
    """Whether two addresses are spellings of one host and port. Names are not resolved. Raises ValueError."""
    return len({(_normalize(host), port) for host, port in map(split_address, (one, other))}) == 1


def _normalize(host: str) -> str:
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower().removesuffix(".")
    return str(getattr(address, "ipv4_mapped", None) or address)


def split_address(address: str) -> tuple[str, int]:
    """Splits an address into host (without brackets) and port. Raises ValueError."""
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
        raise ValueError(f"must be host:port with a port from 1 to 65535, not {address!r}")
    return host.removeprefix("[").removesuffix("]"), int(port)


def check_member_addresses(raft: str, rpc: str) -> None:
    """Raises ValueError unless other machines can dial a member's two listeners at these addresses."""
    for address in (raft, rpc):
        host, _ = split_address(address)
        if not is_host(host):
            raise ValueError(f"{address} has neither an IP address nor a host name")
        if is_wildcard(host):
            raise ValueError(f"{address} is an address to listen on; give the host that other machines dial")
    if is_same_address(raft, rpc):
        raise ValueError(f"Raft and RPC both have the address {raft}; give each its own port")
