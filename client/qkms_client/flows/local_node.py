"""Chooses the one node that gets a secret which opens roots with QKD.

Such a secret travels under TLS alone, so it must stay in the caller's site. A failover could take it to another.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from qkms.v1 import cluster_pb2 as pb
from qkms_client.errors import PermissionDenied, QkmsError, Retryable
from qkms_client.transport.call import Rules, call, is_unimplemented
from qkms_client.transport.endpoint import read_endpoints
from qkms_client.transport.flow import Flow


def find_local_node(rules: Rules, timeout: float | None) -> Flow[str | None]:
    """Returns the local node; None if the cluster has no root with QKD, so that any node will do."""
    try:
        response = yield from call(rules, pb.ListEndpointsRequest(), pb.ListEndpointsResponse, timeout=timeout)
    except QkmsError as error:
        if isinstance(error, PermissionDenied):
            return get_local_node(rules)
        if is_unimplemented(error):
            return None
        raise
    rules.router.record_members({one.node_id: one.witness for one in response.endpoints})
    if rules.directory is not None:
        rules.directory.record_members(read_endpoints(response), response.header.revision, response.cluster_id)
    return get_local_node(rules) if response.uses_qkd else None


def get_local_node(rules: Rules) -> str:
    """The first node of the profile that is not known to be a witness or removed."""
    nodes = rules.directory.list_nodes(witnesses=False) if rules.directory else rules.router.list_candidates()
    return nodes[0]


@contextmanager
def explain_no_failover(node: str | None) -> Iterator[None]:
    """Adds to the error of a local node why no other was asked."""
    try:
        yield
    except QkmsError as error:
        if node is not None and isinstance(error, Retryable):
            error.advice = (
                f"only {node} was asked, because a secret must not leave your site; retry, or name another node "
                "in your site with --node"
            )
        raise
