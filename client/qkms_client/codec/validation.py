"""Refuses invalid requests before they are sent, with the errors that a node would return.

Rules and principals that can match nothing: older nodes accept them. Oversized requests: the node's gRPC layer
rejects them before the node sees them, and names neither field nor limit.
"""

from collections.abc import Iterable, Iterator, Mapping

from google.protobuf.message import Message

from qkms.access_patterns import Problem, check_principal, find_errors
from qkms.crypto import limits
from qkms.v1 import crypto_pb2
from qkms_client.errors import BY_REASON, FieldViolation, InvalidField, QkmsError
from qkms_client.types.access import Rule
from qkms_client.types.omitted import Omitted


def validate_rules(rules: Iterable[Rule]) -> list[Rule]:
    """Returns the rules. Raises InvalidField."""
    rules = list(rules)
    for number, rule in enumerate(rules):
        for field, problem in list_rule_problems(rule):
            raise _build_error(f"rules[{number}].{field}", problem)
    return rules


def list_rule_problems(rule: Rule) -> Iterator[Problem]:
    """Yields the reasons to refuse a rule, each with its field."""
    yield from find_errors(rule.actions, rule.keys, allow=rule.allow)
    if rule.own_keys and not rule.allow:
        yield "own_keys", "is a condition, and a deny has none"
    if rule.creators and not rule.own_keys:
        yield "creators", "needs own_keys"


def validate_principals(patterns: Iterable[str]) -> list[str]:
    """Returns the patterns. Raises InvalidField."""
    return [validate_principal("principals", pattern) for pattern in patterns]


def validate_principal(field: str, principal: str) -> str:
    """Returns the principal. Raises InvalidField."""
    if problem := check_principal(principal):
        raise _build_error(field, problem)
    return principal


def refuse_empty(field: str, value: str) -> None:
    """Raises InvalidField for an empty value, which a node would take for no restriction."""
    if not value and not isinstance(value, Omitted):
        raise _build_error(field, "is empty, which would select more; give it a value, or leave it out")


def _build_error(field: str, problem: str) -> InvalidField:
    return InvalidField(f"{field}: {problem}", fields=(FieldViolation(field, problem),))


MAX_REQUEST_BYTES = 512 * 1024

_CHECKS = {
    **dict.fromkeys(("plaintext", limits.AAD, "message", "digest", "data"), limits.check_data),
    "ciphertext": limits.check_ciphertext,
}
_OF_DATA = crypto_pb2.DESCRIPTOR.name
"""The limits apply to those fields in this file only; `data` of a backup is not a caller's data."""
_DECRYPTING = (crypto_pb2.DecryptRequest, crypto_pb2.RewrapRequest)


def check_size(request: Message) -> None:
    """Raises PlaintextTooLarge or InvalidField, which names the field, its size and the limit."""
    whole = request.ByteSize()
    if whole <= limits.MAX_DATA_BYTES:
        return
    values = {field.name: value for field, value in request.ListFields()}
    try:
        if request.DESCRIPTOR.file.name == _OF_DATA:
            for name, value in values.items():
                if name in _CHECKS and not (name == limits.AAD and isinstance(request, _DECRYPTING)):
                    _CHECKS[name](name, value)
            if isinstance(context := values.get("context"), Mapping):
                limits.check_context(context)
    except limits.FieldRefused as refused:
        raise convert_refusal(refused) from None
    if whole > MAX_REQUEST_BYTES:
        sizes = {name: len(value) for name, value in values.items() if isinstance(value, bytes)}
        name = max(sizes, key=lambda each: sizes[each], default="request")
        raise convert_refusal(limits.refuse_size(name, sizes.get(name, whole), MAX_REQUEST_BYTES))


def convert_refusal(refused: limits.FieldRefused) -> QkmsError:
    """The error that a node returns for the same refusal."""
    violation = FieldViolation(refused.field, refused.problem)
    return BY_REASON[refused.code](str(refused), metadata=refused.metadata, fields=(violation,))
