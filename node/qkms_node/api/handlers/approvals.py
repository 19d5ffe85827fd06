"""Implements Approve of ClusterService."""

from qkms.approvals import APPROVAL
from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.approvals.pending import Approvals
from qkms_node.api.caller import Caller
from qkms_node.api.convert.header import Headers
from qkms_node.api.operations import Handlers, write
from qkms_node.audit.trail import Trail, trail
from qkms_node.service.ledger.freshness import STALE_OK


class ApprovalHandlers(Handlers):
    """Shows and decides the requests that wait at this node."""

    SERVICE = "ClusterService"
    ADMINISTERS = True
    AT_WITNESS = True  # for its seal

    def __init__(self, approvals: Approvals, headers: Headers) -> None:
        self._approvals = approvals
        self._headers = headers

    @write(urgent=True)
    async def Approve(self, caller: Caller, request: pb.ApproveRequest) -> pb.ApproveResponse:
        pending = self._approvals.find(caller, request.approval_id)
        if request.HasField("approve"):
            self._approvals.decide(caller, pending, approves=request.approve)
            # Only now may the audit show the id. A thief who read it there could refuse their own revocation.
            call = trail.get() or Trail()
            call.subject = pending.requester.principal
            call.metadata = {
                APPROVAL: pending.approval_id,
                "decision": "approved" if request.approve else "refused",
            }
        return pb.ApproveResponse(
            header=self._headers.make(STALE_OK),
            requester=pending.requester.principal,
            address=pending.requester.address,
            method=pending.method,
            effect=pending.effect,
            fields=pending.fields,
        )
