"""Finds the quotas and rules of a tenant, and the restrictions of a key, that an update drops or relaxes."""

from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any

from qkms.access_patterns import covers
from qkms.durations import describe_duration
from qkms_client.descriptions.inventory import describe_period
from qkms_client.types import Key
from qkms_client.types.access import Tenant

KEY_RESTRICTIONS = (
    *("required_context", "required_grade", "max_qber", "max_staleness"),
    *("min_decrypt_version", "min_encrypt_version"),
)
"""Settings whose new value does not show whether it relaxes the key. A flag, such as --allow-leases, does."""
KEY_FLAGS = {
    "allow_leases": (True, "lets services lease the key"),
    "allow_older_versions": (True, "lets superseded versions sign and compute MACs"),
    "allow_compromised_decrypt": (True, "lets compromised versions decrypt"),
    "refuse_relays": (False, "accepts relayed QKD keys"),
    "deletion_protection": (False, "lets its versions be destroyed"),
}
"""The value of each flag that allows more, and what it allows."""


def compare_tenant(old: Tenant, given: Mapping[str, Any]) -> Iterator[str]:
    """`given`: the arguments of `update_tenant`."""
    for what in ("keys", "versions", "sessions"):
        was = getattr(old, f"max_{what}")
        now = given[f"max_{what}"]
        if was and not 0 < now <= was:
            yield f"may have {now or 'any number of'} {what}, in place of {was}"
    if freed := [each for each in old.principals if not covers(given["principals"], each)]:
        yield f"no longer counts the KMIP objects and the sessions of {', '.join(freed)}"
    period = given["max_rotation_period"]
    if old.max_rotation_period and period is not None and not timedelta() < period <= old.max_rotation_period:
        allowed = f"a rotation period of {describe_period(period)}" if period else "keys that never rotate"
        yield f"accepts {allowed}, in place of {describe_period(old.max_rotation_period)}"
    labels = given["required_labels"]
    if labels is not None and (dropped := [name for name in old.required_labels if name not in labels]):
        yield f"no longer requires the label {', '.join(dropped)}"


def compare_key(old: Key, given: Mapping[str, Any]) -> Iterator[str]:
    """`given`: the arguments of `update_key`, without those that stay unchanged."""
    new = {name: given.get(name, getattr(old, name)) for name in KEY_RESTRICTIONS}
    if dropped := [name for name in old.required_context if name not in new["required_context"]]:
        yield f"no longer requires {', '.join(dropped)} in the context"
    if not new["required_grade"].satisfies(old.required_grade):
        yield f"requires the grade {new['required_grade']}, in place of {old.required_grade}"
    if old.max_qber and not 0 < new["max_qber"] <= old.max_qber:
        limit = f"a QBER of {new['max_qber']:g}" if new["max_qber"] else "any QBER"
        yield f"accepts {limit}, in place of {old.max_qber:g}"
    if new["max_staleness"] > old.max_staleness:
        now, was = (describe_duration(each.total_seconds()) for each in (new["max_staleness"], old.max_staleness))
        yield f"stays usable without a quorum for {now}, in place of {was}"
    for use in ("decrypt", "encrypt"):
        oldest = getattr(old, name := f"min_{use}_version")
        if max(new[name], 1) < oldest:
            yield f"lets versions before {oldest} {use} again"


def compare_key_flags(old: Key, given: Mapping[str, Any]) -> Iterator[str]:
    """Like `compare_key`, for the flags."""
    for name, (loose, effect) in KEY_FLAGS.items():
        if given.get(name) == loose != getattr(old, name):
            yield effect
