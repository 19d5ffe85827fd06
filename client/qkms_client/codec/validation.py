"""Refuses invalid requests before they are sent, with the errors that a node would return.

Rules and principals that can match nothing: older nodes accept them. Oversized requests: the node's gRPC layer
rejects them before the node sees them, and names neither field nor limit.
"""

from collections.abc import Iterable

from google.protobuf.message import Message

from qkms.access_patterns import check_principal, find_errors
from qkms.v1 import crypto_pb2
from qkms_client.errors import FieldViolation, InvalidField, PlaintextTooLarge, QkmsError
from qkms_client.types.access import Rule


def validate_rules(rules: Iterable[Rule]) -> list[Rule]:
    """Returns the rules. Raises InvalidField."""
    rules = list(rules)
    for number, rule in enumerate(rules):
        for field, problem in find_errors(rule.actions, rule.keys, allow=rule.allow):
            raise _build_error(f"rules[{number}].{field}", problem)
        if rule.own_keys and not rule.allow:
            raise _build_error(f"rules[{number}].own_keys", "is a condition, and a deny has none")
        if rule.creators and not rule.own_keys:
            raise _build_error(f"rules[{number}].creators", "needs own_keys")
    return rules


def validate_principals(patterns: Iterable[str]) -> list[str]:
    """Returns the patterns. Raises InvalidField."""
    return [validate_principal("principals", pattern) for pattern in patterns]


def validate_principal(field: str, principal: str) -> str:
    """Returns the principal. Raises InvalidField."""
    if problem := check_principal(principal):
        raise _build_error(field, problem)
    return principal


def _build_error(field: str, problem: str) -> InvalidField:
    return InvalidField(f"{field}: {problem}", fields=(FieldViolation(field, problem),))


MAX_DATA_BYTES = 65_536
MAX_REQUEST_BYTES = 512 * 1024

_DATA = frozenset({"plaintext", "additional_authenticated_data", "message", "digest", "data"})
_OF_DATA = crypto_pb2.DESCRIPTOR.name
"""The limit applies to those fields in this file only; `data` of a backup is not a caller's data."""


def check_size(request: Message) -> None:
    """Raises PlaintextTooLarge or InvalidField, which names the field, its size and the limit."""
    whole = request.ByteSize()
    if whole <= MAX_DATA_BYTES:
        return
    sizes = {field.name: len(value) for field, value in request.ListFields() if isinstance(value, bytes)}
    of_data = request.DESCRIPTOR.file.name == _OF_DATA
    for name, size in sizes.items():
        if of_data and name in _DATA and size > MAX_DATA_BYTES:
            raise _too_large(name, size, MAX_DATA_BYTES)
    if whole > MAX_REQUEST_BYTES:
        name = max(sizes, key=lambda each: sizes[each], default="request")
        raise _too_large(name, sizes.get(name, whole), MAX_REQUEST_BYTES)


def _too_large(field: str, size: int, limit: int) -> QkmsError:
    problem = f"is {size} bytes, the limit is {limit}"
    kind: type[QkmsError] = InvalidField
    if field == "plaintext":
        kind, problem = PlaintextTooLarge, f"{problem}; encrypt large data with a data key"
    return kind(f"{field}: {problem}", metadata={"limit": str(limit)}, fields=(FieldViolation(field, problem),))
