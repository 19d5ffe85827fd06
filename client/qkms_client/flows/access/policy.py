"""Calls of PolicyService. Everything there has one shape: a record in a named collection."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from google.protobuf.message import Message

from qkms.access_patterns import PAIRS, PARTNERS
from qkms.v1 import policy_pb2 as pb
from qkms_client.codec import decode_access as decode
from qkms_client.codec.decode import header
from qkms_client.codec.issuers import decode_issuer
from qkms_client.consistency import Consistency
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import access as t
from qkms_client.types.enums import Grade
from qkms_client.types.names import key_name

R = TypeVar("R")


@dataclass(frozen=True)
class Collection(Generic[R]):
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


def change(
    shared: SharedState, of: Collection[R], request: Message, response: type[Message], timeout: float | None
) -> Flow[R]:
    """Creates or updates a record."""
    result: Any = yield from call(shared, request, response, timeout=timeout)
    return of.decode(getattr(result, of.field), header(result.header), result.replayed)


def delete(shared: SharedState, request: Message, response: type[Message], timeout: float | None) -> Flow[bool]:
    """Deletes a record. Returns whether the request had already taken effect."""
    result: Any = yield from call(shared, request, response, timeout=timeout)
    return bool(result.replayed)


def get(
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


def page(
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
    if key and not key.startswith((PAIRS, PARTNERS)):
        key = key_name(key)
    request = pb.ExplainPolicyRequest(principal=principal, action=action, key=key or "", context_keys=context_keys)
    request.grade = (grade or Grade.UNSPECIFIED).value  # type: ignore[assignment]
    response = yield from call(shared, request, pb.ExplainPolicyResponse, consistency=consistency, timeout=timeout)
    return decode.explanation(response)
