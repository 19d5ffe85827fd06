"""Tells which settings of a key allow more after a change. Pure.

A change that both allows and refuses something, such as another creator, widens in both directions. The
restrictions of a KMIP object count as settings of its key.
"""

from collections.abc import Callable, Mapping
from operator import ge, le
from typing import Any

from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.labels import is_object, read_restrictions
from qkms_node.ledger.kmip.records import Restrictions, Usage, UsageLimits

type _Keeps = Callable[[Any, Any], bool]
"""Gets a setting's old and new value, and returns whether the new one allows no more than the old one."""


def _keeps_off(old: object, new: object) -> bool:
    return bool(old) or not new


def _keeps_end(old: int | None, new: int | None) -> bool:
    return old is None or (new is not None and new <= old)


def _keeps_usage(old: int, new: int) -> bool:
    return not old or bool(old & Usage.UNRESTRICTED) or (new != 0 and not new & ~old)


def _keeps_limits(old: UsageLimits | None, new: UsageLimits | None) -> bool:
    return old is None or (new is not None and new.unit == old.unit and new.count <= old.count)


OF_KEY: Mapping[str, _Keeps] = {
    "min_decrypt": lambda old, new: old <= max(new, 1),
    "min_encrypt": lambda old, new: old <= max(new, 1),
    "required_grade": lambda old, new: not old or (new != 0 and satisfies(Grade(new), Grade(old))),
    "required_context": lambda old, new: set(old or ()) <= set(new or ()),
    "max_qber": lambda old, new: _keeps_end(old or None, new or None),
    "max_staleness_ms": ge,
    "refuse_relays": le,
    "deletion_protection": le,
    "exportable": _keeps_off,
    "allow_leases": _keeps_off,
    "allow_older_versions": _keeps_off,
    "allow_compromised_decrypt": _keeps_off,
    "creator": lambda old, new: (old or "") == (new or ""),
}
OF_KMIP: Mapping[str, _Keeps] = {
    "usage": _keeps_usage,
    "limits": _keeps_limits,
    "activate_s": lambda old, new: _keeps_end(new, old),  # without a date, the object never becomes active
    "process_start_s": lambda old, new: (old or 0) <= (new or 0),
    "protect_stop_s": _keeps_end,
    "deactivate_s": _keeps_end,
    "revoke_s": _keeps_end,
    "sensitive": le,
    "extractable": _keeps_off,
    "lenient": _keeps_off,
}
_KEEPS = {**OF_KEY, **OF_KMIP}


def read_settings(key: KeyRecord) -> dict[str, Any]:
    """Returns the settings that decide what a key allows, by name."""
    restrictions = Restrictions()
    if is_object(key):
        restrictions = key.kmip.restrictions if key.kmip else read_restrictions(key.labels)
    return {name: getattr(key, name) for name in OF_KEY} | {name: getattr(restrictions, name) for name in OF_KMIP}


def widens(setting: str, old: Any, new: Any) -> bool:
    """Whether the new value of a setting allows something that the old one does not."""
    return not _KEEPS[setting](old, new)


def list_widened(old: KeyRecord, new: KeyRecord) -> list[str]:
    """Returns the settings with which `new` allows something that `old` does not."""
    before = read_settings(old)
    return [name for name, value in read_settings(new).items() if widens(name, before[name], value)]
