"""ClusterService: the members of the cluster."""

from datetime import timedelta
from uuid import UUID

from qkms_client.aio.runner import AsyncRunner
from qkms_client.flows import members as flows
from qkms_client.flows.replacement import plan_replacement
from qkms_client.replacement import Request
from qkms_client.transport.client_state import new_request_id
from qkms_client.types import Member, MemberChange, ReplacementStep, invitation
from qkms_client.types.invitation import Invitation


class AsyncMemberCalls(AsyncRunner):
    """Membership changes. Each is recorded once per request_id; the leader then applies it: see
    `list_members`.
    """

    async def list_members(self, node: str | None = None, *, timeout: float | None = None) -> list[Member]:
        """Returns the members as `node` sees them, by default the leader. Only the leader knows how far each one
        lags.
        """
        return await self._run(flows.list_members(self._rules, self._check_node(node), timeout))

    async def add_member(
        self,
        node_id: str,
        raft_address: str,
        rpc_address: str,
        *,
        sae_id: str | None = None,
        site: str | None = None,
        witness: bool = False,
        replaces: str | None = None,
        token_ttl: timedelta = timedelta(hours=1),
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Invitation:
        """Adds a learner with two addresses (host:port) and returns its join token. Adding it again replaces the
        token.

        `site` is created if it is new, and required once links are declared. A `witness` only votes, and needs no
        site. With either, the call first reads the status, which needs `cluster.status`. `replaces`: the member
        whose settings it inherits, see `plan_replacement`; needs `cluster.members`.

        Raises MemberExists, MemberLimit, TopologyInvalid, UpgradeRequired, OutcomeUnknown. After OutcomeUnknown,
        call again without a request_id: the member is added once, and the last token is valid. A call that
        repeats a request_id changes nothing, and returns an empty token.
        """
        return await self._run(
            flows.add_member(
                self._rules,
                new_request_id(request_id),
                node_id,
                raft_address,
                rpc_address,
                sae_id or "",
                invitation.generate_token(),
                token_ttl,
                self.profile.ca_fingerprint(),
                timeout,
                site=site or "",
                witness=witness,
                replaces=replaces or "",
            )
        )

    async def plan_replacement(
        self,
        old: str,
        new: str,
        *,
        host: str = "",
        raft_address: str = "",
        rpc_address: str = "",
        sae_id: str = "",
        site: str = "",
        timeout: float | None = None,
    ) -> ReplacementStep:
        """Returns the next step of replacing the member `old` with `new`, and changes nothing. Take that step and
        call again, until the action is DONE; `qkms cluster replace` does so.

        `new` gets the ports of `old` at `host`, or the two addresses, and its site. Needs `cluster.members` and
        `sites.get`. Raises InvalidField, MemberNotFound, MemberExists, UpgradeRequired.
        """
        request = Request(old, new, host, raft_address, rpc_address, sae_id, site)
        return await self._run(plan_replacement(self._rules, request, timeout))

    async def promote_member(
        self, node_id: str, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> MemberChange:
        """Makes a learner a voter. It must have joined and, unless it is a witness, hold the root.

        Raises MemberNotFound, MemberNotReady, MemberLimit.
        """
        return await self._run(flows.promote_member(self._rules, new_request_id(request_id), node_id, timeout))

    async def remove_member(
        self, node_id: str, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> MemberChange:
        """Removes a member; a leader first hands over. Raises MemberNotFound, LastVoter."""
        return await self._run(flows.remove_member(self._rules, new_request_id(request_id), node_id, timeout))

    async def transfer_leadership(
        self,
        target: str | None = None,
        *,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> MemberChange:
        """Transfers leadership to `target`, or to any other voter. Raises MemberNotFound, MemberNotReady,
        LastVoter.
        """
        flow = flows.transfer_leadership(self._rules, new_request_id(request_id), target, timeout)
        return await self._run(flow)
