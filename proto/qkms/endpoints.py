"""The hash by which a client sees that its list of the members is out of date."""

import hashlib
from collections.abc import Mapping


def hash_endpoints(addresses: Mapping[str, str]) -> int:
    """Returns `ResponseHeader.endpoints_hash` for addresses by node id."""
    lines = "".join(f"{node} {address}\n" for node, address in sorted(addresses.items()))
    return int.from_bytes(hashlib.sha256(lines.encode()).digest()[:4]) or 1
