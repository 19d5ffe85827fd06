"""PolicyService: policies and roles."""

from collections.abc import AsyncIterator, Iterable
from uuid import UUID

from qkms.v1 import policy_pb2 as pb
from qkms_client.aio.runner import AsyncRunner
from qkms_client.codec.decode_access import encode_rules
from qkms_client.codec.validation import validate_principals, validate_rules
from qkms_client.consistency import Consistency
from qkms_client.flows.access import policy as flows
from qkms_client.transport.base_client import new_request_id
from qkms_client.types.access import AccessRole, Policy, Rule


class AsyncAccessCalls(AsyncRunner):
    """Policies and roles. Name a record `billing`, or in full `policies/billing`."""

    async def create_policy(
        self,
        policy_id: str,
        rules: Iterable[Rule],
        *,
        description: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Policy:
        """Creates a policy, which takes effect once a role names it.

        Args:
            policy_id: The name of the new policy.
            rules: From 1 to 64 rules, each of which allows or denies actions.
            description: A note for people who read the record.

        Raises:
            PolicyExists: A policy with this name exists.
            InvalidField: An argument is invalid. For a pattern that can match nothing, the error suggests another.
        """
        request = pb.CreatePolicyRequest(
            request_id=new_request_id(request_id),
            policy_id=flows.POLICIES.id_of(policy_id),
            description=description,
            rules=encode_rules(validate_rules(rules)),
        )
        return await self._run(
            flows.change(self._shared, flows.POLICIES, request, pb.CreatePolicyResponse, timeout)
        )

    async def update_policy(
        self,
        policy: str | Policy,
        rules: Iterable[Rule],
        *,
        description: str | None = None,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Policy:
        """Replaces all rules of a policy.

        Args:
            policy: The policy or its name.
            rules: From 1 to 64 rules, each of which allows or denies actions.
            description: Replaces the description. By default, it stays.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Raises:
            PolicyNotFound: The policy does not exist.
            EtagMismatch: The record has changed since it had this `etag`.
            InvalidField: An argument is invalid. For a pattern that can match nothing, the error suggests another.
        """
        request = pb.UpdatePolicyRequest(
            request_id=new_request_id(request_id),
            name=flows.POLICIES.named(policy),
            etag=etag or "",
            description=description,
            rules=encode_rules(validate_rules(rules)),
        )
        return await self._run(
            flows.change(self._shared, flows.POLICIES, request, pb.UpdatePolicyResponse, timeout)
        )

    async def delete_policy(
        self,
        policy: str | Policy,
        *,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes a policy.

        Args:
            policy: The policy or its name.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Returns:
            True if an earlier request with this `request_id` had already taken effect.

        Raises:
            PolicyNotFound: The policy does not exist.
            PolicyInUse: A role still names the policy.
            EtagMismatch: The record has changed since it had this `etag`.
        """
        name = flows.POLICIES.named(policy)
        request = pb.DeletePolicyRequest(request_id=new_request_id(request_id), name=name, etag=etag or "")
        return await self._run(flows.delete(self._shared, request, pb.DeletePolicyResponse, timeout))

    async def get_policy(
        self, policy: str | Policy, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Policy:
        """Returns a policy with its rules.

        Args:
            policy: The policy or its name.

        Raises:
            PolicyNotFound: The policy does not exist.
        """
        request = pb.GetPolicyRequest(name=flows.POLICIES.named(policy))
        return await self._run(
            flows.get(self._shared, flows.POLICIES, request, pb.GetPolicyResponse, consistency, timeout)
        )

    async def list_policies(
        self, *, page_size: int = 100, consistency: Consistency | None = None, timeout: float | None = None
    ) -> AsyncIterator[Policy]:
        """Yields all policies, in order of name.

        Args:
            page_size: The number of records to fetch in each call.
        """
        request = pb.ListPoliciesRequest(page_size=page_size)
        while True:
            page = flows.page(self._shared, flows.POLICIES, request, pb.ListPoliciesResponse, consistency, timeout)
            found, request.page_token = await self._run(page)
            for each in found:
                yield each
            if not request.page_token:
                return

    async def create_role(
        self,
        role_id: str,
        *,
        principals: Iterable[str],
        policies: Iterable[str],
        description: str = "",
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> AccessRole:
        """Creates a role, which gives policies to all matching principals.

        Args:
            role_id: The name of the new role.
            principals: Patterns of the principals that have the role.
            policies: The names of the policies that apply to those principals.
            description: A note for people who read the record.

        Raises:
            RoleExists: A role with this name exists.
            PolicyNotFound: One of the policies does not exist.
            InvalidField: An argument is invalid. For a pattern that can match nothing, the error suggests another.
        """
        request = pb.CreateRoleRequest(
            request_id=new_request_id(request_id),
            role_id=flows.ROLES.id_of(role_id),
            description=description,
            principals=validate_principals(principals),
            policies=map(flows.POLICIES.named, policies),
        )
        return await self._run(flows.change(self._shared, flows.ROLES, request, pb.CreateRoleResponse, timeout))

    async def update_role(
        self,
        role: str | AccessRole,
        *,
        principals: Iterable[str],
        policies: Iterable[str],
        description: str | None = None,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> AccessRole:
        """Replaces all principals and policies of a role.

        Args:
            role: The role or its name.
            principals: Patterns of the principals that have the role.
            policies: The names of the policies that apply to those principals.
            description: Replaces the description. By default, it stays.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Raises:
            RoleNotFound: The role does not exist.
            EtagMismatch: The record has changed since it had this `etag`.
            InvalidField: An argument is invalid. For a pattern that can match nothing, the error suggests another.
        """
        request = pb.UpdateRoleRequest(
            request_id=new_request_id(request_id),
            name=flows.ROLES.named(role),
            etag=etag or "",
            description=description,
            principals=validate_principals(principals),
            policies=map(flows.POLICIES.named, policies),
        )
        return await self._run(flows.change(self._shared, flows.ROLES, request, pb.UpdateRoleResponse, timeout))

    async def delete_role(
        self,
        role: str | AccessRole,
        *,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes a role.

        Args:
            role: The role or its name.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Returns:
            True if an earlier request with this `request_id` had already taken effect.

        Raises:
            RoleNotFound: The role does not exist.
            EtagMismatch: The record has changed since it had this `etag`.
        """
        name = flows.ROLES.named(role)
        request = pb.DeleteRoleRequest(request_id=new_request_id(request_id), name=name, etag=etag or "")
        return await self._run(flows.delete(self._shared, request, pb.DeleteRoleResponse, timeout))

    async def get_role(
        self, role: str | AccessRole, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> AccessRole:
        """Returns a role with its principals and policies.

        Args:
            role: The role or its name.

        Raises:
            RoleNotFound: The role does not exist.
        """
        request = pb.GetRoleRequest(name=flows.ROLES.named(role))
        return await self._run(
            flows.get(self._shared, flows.ROLES, request, pb.GetRoleResponse, consistency, timeout)
        )

    async def list_roles(
        self, *, page_size: int = 100, consistency: Consistency | None = None, timeout: float | None = None
    ) -> AsyncIterator[AccessRole]:
        """Yields all roles, in order of name.

        Args:
            page_size: The number of records to fetch in each call.
        """
        request = pb.ListRolesRequest(page_size=page_size)
        while True:
            page = flows.page(self._shared, flows.ROLES, request, pb.ListRolesResponse, consistency, timeout)
            found, request.page_token = await self._run(page)
            for each in found:
                yield each
            if not request.page_token:
                return
