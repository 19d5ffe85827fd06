"""What clients and nodes tell each other about the members, apart from their list."""

import hashlib
from collections.abc import Mapping

LEFT_SITE = "qkms-left-site"
"""Metadata of a call that carries a secret out of the caller's site; the value is that site's name."""


def hash_endpoints(addresses: Mapping[str, str]) -> int:
    """Returns `ResponseHeader.endpoints_hash` for addresses by node id. It shows that a list is out of date."""
    lines = "".join(f"{node} {address}\n" for node, address in sorted(addresses.items()))
    return int.from_bytes(hashlib.sha256(lines.encode()).digest()[:4]) or 1
