"""Finds the nodes behind an address that leads to several, as that of a load balancer does.

A client checks a node's certificate on one connection, and gRPC trusts only such certificates on the next. If a
balancer takes three nodes in turn, every check may reach node-1, and every connection of gRPC node-2. So once gRPC
has refused a certificate, the client repeats its check until it meets a node that it does not know yet.
"""

import time
from collections.abc import Callable, Container
from contextlib import suppress

from qkms.tls.node_identity import NotANode
from qkms_client.errors import QkmsError
from qkms_client.transport.failures.status import NotSent

MAX_CHECKS = 16
"""The unknown server may have left the balancer, or may be no node."""


def met_unknown_server(error: QkmsError) -> bool:
    """Whether gRPC refused to connect, because the server's certificate was none of those that it trusts."""
    return isinstance(error, NotSent) and "CERTIFICATE_VERIFY_FAILED" in error.message


def find_new_node(check: Callable[[float], str], known: Container[str], timeout_s: float) -> str:
    """Returns the certificate of a node, if possible one that is not `known`. Raises the first check's error.

    `check` makes one handshake within the given time. The repetitions leave half of `timeout_s` to the call.
    """
    end = time.monotonic() + timeout_s / 2
    seen = check(timeout_s)
    for _ in range(MAX_CHECKS - 1):
        if seen not in known or (left_s := end - time.monotonic()) <= 0:
            break
        with suppress(NotANode):
            seen = check(left_s)
    return seen
