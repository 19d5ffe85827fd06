"""Reads NO_PROXY as Go programs do, since they usually share the variable. Python knows no address ranges."""

from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit
from urllib.request import getproxies_environment


def is_direct(url: str) -> bool:
    """Whether a URL names a loopback address, or a host that NO_PROXY lists. Raises ValueError."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    port = parts.port or (443 if parts.scheme == "https" else 80)
    entries = ["localhost", "127.0.0.0/8", "::1", *getproxies_environment().get("no", "").lower().split(",")]
    return any(_covers(entry.strip(), host, port) for entry in entries)


def _covers(entry: str, host: str, port: int) -> bool:
    if entry.count(":") == 1 or "]" in entry:  # otherwise, the end of an IPv6 address may look like a port
        entry = entry.removesuffix(f":{port}")
    with suppress(ValueError):
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    domain = entry.removeprefix("*.").lstrip(".")
    return entry == "*" or (bool(domain) and f".{host}".endswith(f".{domain}"))
