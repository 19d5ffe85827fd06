"""The topology: sites, the QKD links between them and the root policy."""

from qkms.v1 import cluster_pb2 as pb
from qkms_client.codec import decode
from qkms_client.consistency import Consistency, linearizable
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import DeclaredTopology, Topology


def get_topology(shared: SharedState, consistency: Consistency | None, timeout: float | None) -> Flow[Topology]:
    """GetTopology."""
    return (yield from _read(shared, pb.GetTopologyRequest(), consistency, timeout))[0]


def recall_change(shared: SharedState, request_id: str, intent: str) -> Flow[tuple[Topology, bool | None]]:
    """Returns the current topology, and whether the SetTopology with this request id changed it.

    The second value is None if there was no such request.
    """
    request = pb.GetTopologyRequest(earlier_request_id=request_id, earlier_intent=intent)
    return (yield from _read(shared, request, linearizable(), None))


def _read(
    shared: SharedState, request: pb.GetTopologyRequest, consistency: Consistency | None, timeout: float | None
) -> Flow[tuple[Topology, bool | None]]:
    response = yield from call(shared, request, pb.GetTopologyResponse, timeout=timeout, consistency=consistency)
    witnesses = response.topology.witnesses
    shared.router.record_members({n: n in witnesses for site in response.topology.sites for n in site.node_ids})
    changed = response.earlier_changed if response.HasField("earlier_changed") else None
    return decode.topology(response.topology, decode.header(response.header)), changed


def set_topology(
    shared: SharedState,
    request_id: str,
    declared: DeclaredTopology,
    expected_revision: int,
    intent: str,
    timeout: float | None,
) -> Flow[Topology]:
    """SetTopology."""
    request = pb.SetTopologyRequest(
        request_id=request_id, expected_revision=expected_revision, declared=_encode(declared), intent=intent
    )
    response = yield from call(shared, request, pb.SetTopologyResponse, timeout=timeout)
    return decode.topology(response.topology, decode.header(response.header), response.replayed)


def _encode(declared: DeclaredTopology) -> pb.DeclaredTopology:
    return pb.DeclaredTopology(
        sites=[pb.Site(id=site.id, node_ids=site.node_ids, kme_ids=site.kme_ids) for site in declared.sites],
        links_declared=declared.links is not None,
        links=[
            pb.SiteLink(sites=link.sites, kme_ids=link.kme_ids, relays=link.relays)
            for link in declared.links or ()
        ],
        preferred_site=declared.preferred_site,
        root_policy=pb.RootPolicy.ValueType(declared.root_policy),
    )
