"""PolicyService: tenants, grants, and explanations of access decisions."""

# Generated from aio/tenants.py by `make sync-client`: edit that file.
from collections.abc import Iterable, Iterator
from datetime import timedelta
from uuid import UUID

from qkms.v1 import policy_pb2 as pb
from qkms_client.codec.validation import validate_principal, validate_principals
from qkms_client.consistency import Consistency, duration
from qkms_client.flows.access import policy as flows
from qkms_client.sync.runner import Runner
from qkms_client.transport.base_client import new_request_id
from qkms_client.types import names
from qkms_client.types.access import Explanation, Grant, Permissions, Tenant
from qkms_client.types.enums import Grade


class TenantCalls(Runner):
    """Tenants, grants, and explanations of access decisions."""

    def create_tenant(
        self,
        tenant_id: str,
        *,
        max_keys: int = 0,
        max_versions: int = 0,
        max_sessions: int = 0,
        principals: Iterable[str] = (),
        description: str = "",
        max_rotation_period: timedelta | None = None,
        required_labels: Iterable[str] = (),
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Tenant:
        """Creates a tenant, which puts quotas and rules on a group of keys.

        The rules hold for every protocol. Keys that already break one stay usable; to find them, call
        `list_keys(tenant=tenant_id, breaks_rules=True)`.

        Args:
            tenant_id: The name of the new tenant. Its keys are those whose ids begin with `{tenant_id}.` or
                `{tenant_id}:`.
            max_keys: The quota of keys. For each quota, 0 means no limit.
            max_versions: The quota of versions that are not destroyed.
            max_sessions: The quota of open sessions.
            principals: Patterns of the principals whose sessions and KMIP objects count towards the quotas.
            description: A note for people who read the record.
            max_rotation_period: Each key must rotate at least this often. A new key must name its period.
            required_labels: The names of the labels that each key must have, with values that are not empty.

        Raises:
            TenantExists: A tenant with this name exists.
        """
        request = pb.CreateTenantRequest(
            request_id=new_request_id(request_id),
            tenant_id=flows.TENANTS.id_of(tenant_id),
            description=description,
            principals=validate_principals(principals),
            max_keys=max_keys,
            max_versions=max_versions,
            max_sessions=max_sessions,
        )
        return self._run(
            flows.change_tenant(
                self._shared,
                request,
                pb.CreateTenantResponse,
                max_rotation_period,
                tuple(required_labels) or None,
                timeout,
            )
        )

    def update_tenant(
        self,
        tenant: str | Tenant,
        *,
        max_keys: int = 0,
        max_versions: int = 0,
        max_sessions: int = 0,
        principals: Iterable[str] = (),
        description: str | None = None,
        max_rotation_period: timedelta | None = None,
        required_labels: Iterable[str] | None = None,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Tenant:
        """Replaces the quotas and principals of a tenant. A quota that you leave out is removed.

        Args:
            tenant: The tenant or its name.
            max_keys: The quota of keys. For each quota, 0 means no limit.
            max_versions: The quota of versions that are not destroyed.
            max_sessions: The quota of open sessions.
            principals: Patterns of the principals whose sessions and KMIP objects count towards the quotas.
            description: Replaces the description. By default, it stays.
            max_rotation_period: Replaces that rule, and a period of 0 removes it. By default, it stays.
            required_labels: Replaces all required labels. By default, they stay.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Raises:
            TenantNotFound: The tenant does not exist.
            EtagMismatch: The record has changed since it had this `etag`.
        """
        request = pb.UpdateTenantRequest(
            request_id=new_request_id(request_id),
            name=flows.TENANTS.named(tenant),
            etag=etag or "",
            description=description,
            principals=validate_principals(principals),
            max_keys=max_keys,
            max_versions=max_versions,
            max_sessions=max_sessions,
        )
        return self._run(
            flows.change_tenant(
                self._shared, request, pb.UpdateTenantResponse, max_rotation_period, required_labels, timeout
            )
        )

    def delete_tenant(
        self,
        tenant: str | Tenant,
        *,
        etag: str | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Deletes a tenant.

        Args:
            tenant: The tenant or its name.
            etag: The `etag` of the record as you have read it. The call then fails if somebody has changed the
                record since.

        Returns:
            True if an earlier request with this `request_id` had already taken effect.

        Raises:
            TenantNotFound: The tenant does not exist.
            EtagMismatch: The record has changed since it had this `etag`.
        """
        name = flows.TENANTS.named(tenant)
        request = pb.DeleteTenantRequest(request_id=new_request_id(request_id), name=name, etag=etag or "")
        return self._run(flows.delete(self._shared, request, pb.DeleteTenantResponse, timeout))

    def get_tenant(
        self, tenant: str | Tenant, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Tenant:
        """Returns a tenant with its quotas and its current usage.

        Args:
            tenant: The tenant or its name.

        Raises:
            TenantNotFound: The tenant does not exist.
        """
        request = pb.GetTenantRequest(name=flows.TENANTS.named(tenant))
        return self._run(
            flows.get(self._shared, flows.TENANTS, request, pb.GetTenantResponse, consistency, timeout)
        )

    def list_tenants(
        self, *, page_size: int = 100, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Iterator[Tenant]:
        """Yields all tenants, in order of name.

        Args:
            page_size: The number of records to fetch in each call.
        """
        request = pb.ListTenantsRequest(page_size=page_size)
        while True:
            page = flows.page(self._shared, flows.TENANTS, request, pb.ListTenantsResponse, consistency, timeout)
            found, request.page_token = self._run(page)
            yield from found
            if not request.page_token:
                return

    def create_grant(
        self,
        grantee: str,
        *,
        actions: Iterable[str],
        keys: Iterable[str],
        ttl: timedelta,
        context_keys: Iterable[str] = (),
        grant_id: str | UUID | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> Grant:
        """Delegates some of the caller's permissions on keys, for a limited time.

        The grant never allows more than the caller's policies do at the time of its use.

        Args:
            grantee: The principal that gets the permissions.
            actions: Actions on keys, such as `crypto.decrypt`, without wildcards.
            keys: The names of the keys, without wildcards.
            ttl: The time until the grant expires.
            context_keys: The names that the context of the grantee's calls must have.
            grant_id: The UUID of the new grant; by default, the request id.

        Raises:
            PermissionDenied: The caller's policies do not give it these permissions.
            GrantExists: A grant with this id exists.
        """
        identifier = new_request_id(request_id)
        request = pb.CreateGrantRequest(
            request_id=identifier,
            grant_id=names.request_id(grant_id if grant_id is not None else identifier),
            grantee=validate_principal("grantee", grantee),
            actions=actions,
            keys=map(names.key_name, keys),
            context_keys=context_keys,
            ttl=duration(ttl),
        )
        return self._run(flows.change(self._shared, flows.GRANTS, request, pb.CreateGrantResponse, timeout))

    def revoke_grant(
        self, grant: str | Grant, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> bool:
        """Revokes a grant.

        Args:
            grant: The grant or its name.

        Returns:
            True if an earlier request with this `request_id` had already taken effect.

        Raises:
            GrantNotFound: The grant does not exist.
        """
        request = pb.RevokeGrantRequest(request_id=new_request_id(request_id), name=flows.GRANTS.named(grant))
        return self._run(flows.delete(self._shared, request, pb.RevokeGrantResponse, timeout))

    def list_grants(
        self, *, page_size: int = 100, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Iterator[Grant]:
        """Yields the grants that the caller has given or received, or all grants if its policies allow that.

        Args:
            page_size: The number of records to fetch in each call.
        """
        request = pb.ListGrantsRequest(page_size=page_size)
        while True:
            page = flows.page(self._shared, flows.GRANTS, request, pb.ListGrantsResponse, consistency, timeout)
            found, request.page_token = self._run(page)
            yield from found
            if not request.page_token:
                return

    def explain_policy(
        self,
        principal: str,
        action: str,
        key: str | None = None,
        *,
        context_keys: Iterable[str] = (),
        grade: Grade | None = None,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Explanation:
        """Returns whether a call would be allowed, with the rule that decides it and the reason.

        Args:
            principal: The principal that would make the call, or a short name for it, such as `pay-api`.
            action: The action, such as `crypto.decrypt`.
            key: The key of the call, if the action concerns one.
            context_keys: The names in the call's context.
            grade: The grade of the version that the call would use.
        """
        return self._run(
            flows.explain_policy(self._shared, principal, action, key, context_keys, grade, consistency, timeout)
        )

    def list_permissions(
        self,
        principal: str | None = None,
        action: str | None = None,
        key: str | None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Permissions:
        """Returns who may do what, with the denials that limit it.

        The node decides as it does on real calls, from its roles, grants, defaults and `node.toml`. Without a
        principal, the caller needs `roles.list` besides `policies.explain`.

        Args:
            principal: Selects one principal, which may have a short name such as `pay-api`; by default, all.
            action: Selects one action, such as `crypto.decrypt`; by default, all.
            key: Selects one key; by default, all.

        Raises:
            InvalidField: The short name may stand for several principals; the error names them.
        """
        return self._run(flows.list_permissions(self._shared, principal, action, key, consistency, timeout))
