"""Calls of PolicyService. Everything there has one shape: a record in a named collection."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from google.protobuf.message import Message

from qkms.access_patterns import PAIRS, PARTNERS
from qkms.v1 import policy_pb2 as pb
from qkms_client.codec import decode_access as decode
from qkms_client.codec.decode import header
from qkms_client.codec.issuers import decode_issuer
from qkms_client.consistency import Consistency, duration
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import access as t
from qkms_client.types.enums import Grade
from qkms_client.types.names import key_name


@dataclass(frozen=True)
class Collection[R]:
    """A collection of records of one type.

    Attributes:
        name: The collection's name, which is also the field that holds the records in a listing.
        field: The field that holds a single record in a message.
    """

    name: str
    field: str
    decode: Callable[..., R]

    def named(self, record: Any) -> str:
        """Returns the full name, such as `policies/billing`, given a full name, a bare id or the record itself."""
        name = record if isinstance(record, str) else str(record.name)
        return name if name.startswith(f"{self.name}/") else f"{self.name}/{name}"

    def id_of(self, name: str) -> str:
        """The id in a short or full name."""
        return name.removeprefix(f"{self.name}/")


POLICIES = Collection("policies", "policy", decode.policy)
ROLES = Collection("roles", "role", decode.role)
TENANTS = Collection("tenants", "tenant", decode.tenant)
ISSUERS = Collection("issuers", "issuer", decode_issuer)
GRANTS = Collection("grants", "grant", decode.grant)
TOKENS = Collection("tokens", "token", decode.token)


def change[R](
    shared: SharedState, of: Collection[R], request: Message, response: type[Message], timeout: float | None
) -> Flow[R]:
    """Creates or updates a record."""
    result: Any = yield from call(shared, request, response, timeout=timeout)
    return of.decode(getattr(result, of.field), header(result.header), result.replayed)


def change_tenant(
    shared: SharedState,
    request: pb.CreateTenantRequest | pb.UpdateTenantRequest,
    response: type[Message],
    period: timedelta | None,
    labels: Iterable[str] | None,
    timeout: float | None,
) -> Flow[t.Tenant]:
    """Creates or updates a tenant with these rules, where None leaves a rule out of the request."""
    if period is not None:
        request.max_rotation_period.CopyFrom(duration(period))
    if labels is not None:
        request.required_labels.CopyFrom(pb.LabelNames(names=labels))
    return (yield from change(shared, TENANTS, request, response, timeout))


def delete(shared: SharedState, request: Message, response: type[Message], timeout: float | None) -> Flow[bool]:
    """Deletes a record. Returns whether the request had already taken effect."""
    result: Any = yield from call(shared, request, response, timeout=timeout)
    return bool(result.replayed)


def get[R](
    shared: SharedState,
    of: Collection[R],
    request: Message,
    response: type[Message],
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[R]:
    """Reads a record."""
    result: Any = yield from call(shared, request, response, consistency=consistency, timeout=timeout)
    return of.decode(getattr(result, of.field), header(result.header))


def page[R](
    shared: SharedState,
    of: Collection[R],
    request: Message,
    response: type[Message],
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[tuple[list[R], str]]:
    """One page of a list, and the token of the next page; empty after the last."""
    result: Any = yield from call(shared, request, response, consistency=consistency, timeout=timeout)
    head = header(result.header)
    return [of.decode(each, head) for each in getattr(result, of.name)], result.next_page_token


def explain_policy(
    shared: SharedState,
    principal: str,
    action: str,
    key: str | None,
    context_keys: Iterable[str],
    grade: Grade | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[t.Explanation]:
    """ExplainPolicy."""
    request = pb.ExplainPolicyRequest(
        principal=principal, action=action, key=_name_target(key), context_keys=context_keys
    )
    request.grade = (grade or Grade.UNSPECIFIED).value  # type: ignore[assignment]
    response = yield from call(shared, request, pb.ExplainPolicyResponse, consistency=consistency, timeout=timeout)
    return decode.explanation(response)


def list_permissions(
    shared: SharedState,
    principal: str | None,
    action: str | None,
    key: str | None,
    consistency: Consistency | None,
    timeout: float | None,
) -> Flow[t.Permissions]:
    """Reads all pages of ListPermissions. The time limit applies to each page."""
    request = pb.ListPermissionsRequest(principal=principal or "", action=action or "", key=_name_target(key))
    found: list[t.Permission] = []
    while True:
        page = yield from call(
            shared, request, pb.ListPermissionsResponse, consistency=consistency, timeout=timeout
        )
        found += map(decode.permission, page.permissions)
        request.page_token = page.next_page_token
        if not request.page_token:
            return t.Permissions(tuple(found), page.principal, tuple(page.namesakes), page.header.node_id)


def _name_target(key: str | None) -> str:
    return key_name(key) if key and not key.startswith((PAIRS, PARTNERS)) else key or ""
