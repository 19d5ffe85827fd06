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


def split_address(address: str) -> tuple[str, int]:
    """Splits an address into host (without brackets) and port. Raises ValueError."""
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
        raise ValueError(f"must be host:port with a port from 1 to 65535, not {address!r}")
    return host.removeprefix("[").removesuffix("]"), int(port)
