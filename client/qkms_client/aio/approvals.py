"""Approvals by a second person."""

from qkms_client.aio.runner import AsyncRunner
from qkms_client.flows.access import approvals as flows
from qkms_client.types.access import Approval


class AsyncApprovalCalls(AsyncRunner):
    """Approvals by a second person."""

    async def get_approval(self, approval_id: str, *, timeout: float | None = None) -> Approval:
        """Returns another person's request that waits for approval.

        Args:
            approval_id: The id that the requester has given you.

        Raises:
            PermissionDenied: You are no approver, the request is your own, or it no longer waits.
        """
        node = self._check_node(flows.read_node(approval_id))
        return await self._run(flows.decide(self._shared, node, approval_id, None, timeout))

    async def approve(self, approval_id: str, *, refuse: bool = False, timeout: float | None = None) -> Approval:
        """Lets another person's request run once. Read it with `get_approval` first.

        Args:
            approval_id: The id that the requester has given you.
            refuse: Refuses the request instead, which ends the requester's wait.

        Raises:
            PermissionDenied: As for `get_approval`, or somebody has already decided otherwise.
        """
        node = self._check_node(flows.read_node(approval_id))
        return await self._run(flows.decide(self._shared, node, approval_id, not refuse, timeout))
