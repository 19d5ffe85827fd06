"""Tells what an update of a key would do beyond what it names, so that a program can ask its user first."""

from collections.abc import Mapping
from datetime import datetime, timedelta

from qkms_client.types import Key
from qkms_client.types.algorithms import SIGNATURES

_KMIP_MARKS = ("kmip-activated", "kmip-deactivated")
"""The cluster keeps these labels on a key that is no KMIP object."""


def list_kept_marks(key: Key) -> dict[str, str]:
    """Returns the labels that stay when an update replaces all labels."""
    return {name: key.labels[name] for name in _KMIP_MARKS if name in key.labels and not key.kmip}


def list_dropped_labels(key: Key, labels: Mapping[str, str]) -> list[str]:
    """Returns the labels, as `name=value`, that the key would lose if `labels` replaced all of them."""
    kept = {*labels, *list_kept_marks(key)}
    return [f"{name}={value}" for name, value in sorted(key.labels.items()) if name not in kept]


def is_due_at_once(key: Key, period: timedelta | None, now: datetime) -> bool:
    """Whether a new rotation period would begin a rotation at once, because the primary version is older."""
    since = key.primary_time
    return bool(
        period and period != key.rotation_period and key.primary_version and since and since + period <= now
    )


def surprises_verifiers(key: Key, lead_time: timedelta | None) -> bool:
    """Whether the key's next version would sign before it is published. A `lead_time` of None stays unchanged."""
    return key.algorithm in SIGNATURES and not (key.lead_time if lead_time is None else lead_time)
