"""The addresses of nodes and KMEs, as a topology file and `qkms-node init` take them. Pure."""

import re
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from urllib.parse import urlsplit

from qkms.fs.redaction import redact

RAFT_PORT = 9101
RPC_OFFSET = 100
ENROL_OFFSET = 102
CRYPTO_OFFSET = 103
ETSI014_OFFSET, SKIP_OFFSET = 104, 105
"""Of the listeners for encryptors, if the topology has some."""
NODE_OFFSETS = (0, RPC_OFFSET, ENROL_OFFSET, CRYPTO_OFFSET)
"""The ports of a node, relative to its Raft port."""
_LABEL = r"[A-Za-z0-9]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?"
_HOST_NAME = re.compile(rf"(?![0-9.]+\Z)(?=.{{1,253}}\Z){_LABEL}(\.{_LABEL})*")


def parse_node_address(address: str) -> tuple[str, int]:
    """Splits HOST or HOST:PORT into the host, without brackets, and the Raft port. Raises ValueError."""
    has_port = address.count(":") == 1 or "]:" in address
    host, _, port = address.rpartition(":") if has_port else (address, "", str(RAFT_PORT))
    host = host.strip("[]")
    _check_host(host)
    if not (port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) <= 65_535 - CRYPTO_OFFSET):
        raise ValueError(f"{port!r} is not a port from 1 to {65_535 - CRYPTO_OFFSET}")
    return host, int(port)


def parse_kme_url(url: str) -> tuple[str, int]:
    """Returns the host and port of https://HOST[:PORT][/PATH]. Raises ValueError."""
    host = ""
    port = None
    with suppress(ValueError):
        parts = urlsplit(url)
        host = parts.hostname or ""
        port = parts.port
    if not (re.fullmatch(r"https://[^\s@?#]+", url) and host and port != 0):
        raise ValueError(f"must be https://HOST[:PORT], not {redact(url)!r}")
    _check_host(host)
    return host, port or 443


def format_host(host: str) -> str:
    """Puts an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host else host


def parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    """Returns None for a host name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def is_local(host: str) -> bool:
    """Whether `host` means the machine that uses it."""
    ip = parse_ip(host)
    return host == "localhost" if ip is None else ip.is_loopback


def _check_host(host: str) -> None:
    if "%" in host or not (parse_ip(host) or _HOST_NAME.fullmatch(host)):
        raise ValueError(f"{redact(host)!r} is neither an IP address nor a host name")
