"""Divides the file descriptors of a node between its listeners and its own files.

A quarter stays for journal, audit, Raft and KMEs: without it, callers could open connections until the node cannot
open the next file of its journal, and stops. `rpc.listen` gets half of the rest, and the other listeners share the
other half.
"""

import resource
from contextlib import suppress

METRICS_CONNECTIONS = 64
ENROL_CONNECTIONS = 64
"""In a burst of logins these connections are a queue. If it takes longer than clients wait, none is served."""
MIN_SHARED = 16
MAX_SHARED = 20_000


def raise_limit() -> None:
    """Allows as many open files as the system permits: shells and systemd start programs with 1,024."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):  # macOS permits fewer than it says
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def max_rpc_connections() -> int:
    """How many connections `rpc.listen` may have."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return (limit if limit != resource.RLIM_INFINITY else 1 << 20) * 3 // 8


def shared_connections() -> int:
    """How many connections the crypto port, the integrations and the encryptors may have together."""
    return min(MAX_SHARED, max(MIN_SHARED, max_rpc_connections() - ENROL_CONNECTIONS - METRICS_CONNECTIONS))
