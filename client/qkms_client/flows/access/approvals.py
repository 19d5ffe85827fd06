"""Shows and decides a request that waits for a second person."""

from qkms.v1 import cluster_pb2 as pb
from qkms_client.errors import InvalidField
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types.access import Approval


def read_node(approval_id: str) -> str:
    """Returns the node at which a request waits. Raises InvalidField."""
    node, _, number = approval_id.partition("/")
    if not (node and number):
        raise InvalidField(
            "approval_id: must be the whole id that the requester got, such as node-1/5c1e0d9a77b4f2e8"
        )
    return node


def decide(
    shared: SharedState, node: str | None, approval_id: str, approve: bool | None, timeout: float | None
) -> Flow[Approval]:
    """Approve. With None, it only returns the request."""
    request = pb.ApproveRequest(approval_id=approval_id, approve=approve)
    shown = yield from call(shared, request, pb.ApproveResponse, timeout=timeout, only=node)
    return Approval(approval_id, shown.requester, shown.address, shown.method, shown.effect, tuple(shown.fields))
