"""Chooses the one node that gets a secret which opens roots with QKD.

Such a secret travels under TLS alone, so it must stay in the caller's site. A failover could take it to another.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

from qkms.v1 import cluster_pb2 as pb
from qkms_client.errors import PermissionDenied, QkmsError, Retryable
from qkms_client.transport.calls.call import SharedState, call, fetch_endpoints
from qkms_client.transport.failures.status import OutsideSite
from qkms_client.transport.flow import Flow


class Route(NamedTuple):
    """The sites between which a secret would travel. An empty site is unknown.

    Attributes:
        uses_qkd: Whether the cluster uses QKD, or None if no node has reported that.
        is_refused: Whether the profile forbids this route, or the node is a witness, so that nothing will be sent.
    """

    node_site: str
    own_site: str
    uses_qkd: bool | None
    is_refused: bool


def find_local_node(shared: SharedState, timeout: float | None) -> Flow[str | None]:
    """Returns the local node; None if the cluster has no root with QKD, so that any node will do."""
    try:
        response = yield from call(shared, pb.ListEndpointsRequest(), pb.ListEndpointsResponse, timeout=timeout)
    except PermissionDenied:
        return get_local_node(shared)
    shared.router.record_members({one.node_id: one.witness for one in response.endpoints})
    shared.record_endpoints(response)
    return get_local_node(shared) if response.uses_qkd else None


def get_local_node(shared: SharedState) -> str:
    """The first node, in the client's site if it has one, that is not known to be a witness or removed."""
    nodes = shared.directory.list_nodes(witnesses=False) if shared.directory else shared.router.list_candidates()
    return _pick(shared, nodes)


def choose_local_node(shared: SharedState, nodes: Sequence[str], timeout: float | None) -> Flow[str]:
    """Like `get_local_node`, among these nodes."""
    if shared.home.restricts:
        with suppress(QkmsError):
            yield from fetch_endpoints(shared, timeout)
    return _pick(shared, nodes)


def describe_route(shared: SharedState, node: str, timeout: float | None) -> Flow[Route]:
    """Asks any node for the sites. Raises nothing: the call with the secret reports a cluster that is down."""
    home = shared.home
    uses_qkd = None
    with suppress(QkmsError):
        response = yield from call(shared, pb.ListEndpointsRequest(), pb.ListEndpointsResponse, timeout=timeout)
        shared.record_endpoints(response)
        uses_qkd = response.uses_qkd and any(one.site for one in response.endpoints)
    is_refused = shared.is_witness(node) or (not home.may_leave and not home.contains(node))
    return Route(home.find_site(node), home.site, uses_qkd, is_refused)


def _pick(shared: SharedState, nodes: Sequence[str]) -> str:
    """Returns the first of `nodes` that is in the client's site, or simply the first if it has no site.

    Raises OutsideSite if there is none, even if other calls may leave the site.
    """
    home = shared.home
    if found := [node for node in nodes if not home.restricts or home.contains(node) or home.presumes(node)]:
        return found[0]
    if not home.may_leave:
        raise OutsideSite(home.explain_refusal())
    raise OutsideSite(
        f"no node is known to be in the site {home.site}, which this secret must not leave; use --node"
    )


@contextmanager
def explain_no_failover(node: str | None) -> Iterator[None]:
    """Adds to the error of a local node why no other was asked."""
    try:
        yield
    except QkmsError as error:
        if node is not None and isinstance(error, Retryable) and "--node" not in (error.advice or ""):
            error.advice = (
                f"only {node} was asked, because a secret must not leave your site; retry, or name another node "
                "in your site with --node"
            )
        raise
