"""Selects keys from a listing by the conditions that a node's filter lacks."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Self

from qkms.key_ids import tenant_of
from qkms_client.types import Key, KeyRotation, KeyState

OVERDUE = timedelta(minutes=10)
"""As for the finding `rotation-overdue`."""


@dataclass(frozen=True)
class Selection:
    """Conditions that a key must all meet. `Client.list_keys` explains them; an empty one is always met."""

    tenant: str
    primary_before: datetime | None
    without_labels: tuple[str, ...]
    breaks_rules: bool
    overdue: bool

    @classmethod
    def of(
        cls,
        tenant: str,
        older_than: timedelta | None,
        without: Iterable[str],
        *,
        breaks_rules: bool,
        overdue: bool,
    ) -> Self:
        """Takes the arguments of `list_keys`, and counts the age from now."""
        before = None if older_than is None else datetime.now(UTC) - older_than
        return cls(tenant.removeprefix("tenants/"), before, tuple(without), breaks_rules, overdue)

    def matches(self, key: Key) -> bool:
        """Whether the key meets the conditions. Raises UpgradeRequired if its node does not tell its age."""
        if self.tenant and tenant_of(key.key_id) != self.tenant:
            return False
        if self.without_labels and all(key.labels.get(name, "").strip() for name in self.without_labels):
            return False
        if (self.breaks_rules and not key.broken_rules) or (self.overdue and not is_overdue(key)):
            return False
        return self.primary_before is None or _is_older(key, self.primary_before)


def is_overdue(key: Key) -> bool:
    """Whether the automatic rotation of an enabled key, or a step of it, has waited for longer than OVERDUE."""
    if key.state is not KeyState.ENABLED or (key.protection and key.protection.rotation is KeyRotation.FIXED):
        return False
    due = key.rotation_due_time or key.next_rotation_time
    return due is not None and due < datetime.now(UTC) - OVERDUE


def _is_older(key: Key, time: datetime) -> bool:
    return key.primary_time is not None and key.primary_time < time
