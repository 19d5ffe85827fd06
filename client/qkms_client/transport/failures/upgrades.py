"""Recognises the errors that mean that a node or the cluster runs too old a release. Pure.

Released nodes cannot say so: they lack the method, or refuse a value that they do not know. Their messages never
change, so matching them is safe.
"""

from collections.abc import Callable
from typing import Any

from qkms.key_ids import is_key_id
from qkms.v1 import key_pb2
from qkms_client.errors import AnswerNotUnderstood, InvalidField, NotCommitted, QkmsError, UpgradeRequired


class MethodMissing(UpgradeRequired):
    """The node's release lacks the method."""


class ValueUnknown(UpgradeRequired, InvalidField):
    """The node's release refuses a valid value. Earlier SDKs raised InvalidField, whose handlers keep working."""


class SettingIgnored(UpgradeRequired, AnswerNotUnderstood):
    """The node has made the change without one of its settings. Earlier SDKs raised AnswerNotUnderstood."""


def is_unimplemented(error: QkmsError | None) -> bool:
    """Whether the node's release lacks the method, before or after `unless_too_old`."""
    return error is not None and (error.reason == "UNIMPLEMENTED" or isinstance(error, MethodMissing))


def unless_too_old(error: QkmsError, method: str, request: Any = None) -> QkmsError:
    """Returns the final error of a call that had no effect, or UpgradeRequired if only an upgrade helps."""
    node = error.endpoint or "the node"
    if is_unimplemented(error):
        return _convert(error, MethodMissing, f"{node} runs a release without {method} ({error.message})")
    if isinstance(error, NotCommitted) and _has_older_member(error):
        return _convert(error, UpgradeRequired, error.message)
    if isinstance(error, InvalidField):
        for text, feature, is_asked in _UNKNOWN_VALUES:
            if text in error.message and is_asked(request):
                return _convert(error, ValueUnknown, f"{node} runs a release without {feature}: {error.message}")
    return error


def _convert(error: QkmsError, kind: type[UpgradeRequired], message: str) -> QkmsError:
    converted = kind(message, metadata=error.metadata, fields=error.fields)
    converted.request_id = error.request_id
    converted.endpoint = error.endpoint
    converted.__cause__ = error
    return converted


def _has_older_member(error: NotCommitted) -> bool:
    """Whether the cluster refused a change because a member runs an older release.

    The cluster version can also lag for other reasons: while a member is away, and briefly after the last upgrade.
    """
    if "required_version" not in error.metadata:
        return False
    older = error.metadata.get("older_members")  # since 0.4.0
    return not error.message.endswith("try again") if older is None else bool(older)


def _names_algorithm(request: Any) -> bool:
    algorithm = getattr(getattr(request, "filter", request), "algorithm", 0)
    return bool(algorithm) and algorithm in key_pb2.KeyAlgorithm.values()


def _names_key(request: Any) -> bool:
    named = getattr(request, "key", None) if isinstance(request, key_pb2.UpdateKeyRequest) else request
    names = (getattr(named, field, "") for field in ("key_id", "name", "parent"))
    return any(is_key_id(name.removeprefix("keys/").partition("/")[0]) for name in names)


def _names_settings(request: Any) -> bool:
    """Whether the request has an update mask of key settings.

    The SDK sends only masks that its own release accepts, so a node that refuses one is older.
    """
    return isinstance(request, key_pb2.UpdateKeyRequest)


def _edits_claims(request: Any) -> bool:
    return hasattr(request, "settings") and any(claim.HasField("edit") for claim in request.settings.claims)


_UNKNOWN_VALUES: tuple[tuple[str, str, Callable[[Any], bool]], ...] = (
    ("algorithm: is missing or unknown", "this algorithm", _names_algorithm),
    ("a key_id is 1 to 63 of a-z", "key ids with capitals, a mount or over 63 characters", _names_key),
    ("; it may name labels,", "this setting", _names_settings),
    (".effect: is missing or unknown", "rules for own keys", lambda request: hasattr(request, "rules")),
    ("matches no action", "this action", lambda request: hasattr(request, "rules")),  # the SDK has checked them
    (".patterns: has 0 entries", "changes of single claims, so give all claims", _edits_claims),
)
"""A part of the refusal, the missing feature, and whether the request asks for that rather than being invalid."""
