"""What applying a setup file changes."""

from dataclasses import field
from typing import Any

from qkms_client.types.frozen import frozen


@frozen
class SetupChange:
    """How one record differs from the file.

    Attributes:
        name: The record's full name, such as `roles/shop`.
        action: `create`, `update` or `delete`.
        lines: The settings that go, after `-`, and those that come, after `+`.
        widenings: The ways in which the change may widen access, or surprise a key's verifiers. They need consent.
        warnings: Other effects to know of, such as a rotation that begins at once.
    """

    name: str
    action: str
    lines: tuple[str, ...]
    widenings: tuple[str, ...]
    warnings: tuple[str, ...]


@frozen
class SetupStep:
    """One write: the `action` on the record `name`, with the `arguments` of the SDK's method."""

    name: str
    action: str
    arguments: dict[str, Any]


@frozen
class SetupPlan:
    """The differences between setup files and the cluster.

    Attributes:
        changes: One for each record that differs. It is empty if the cluster matches the files.
        notes: What applying leaves alone, such as a key that the files lack.
        steps: The writes, in their order. A change can take several.
        etags: The etags of the records as they were compared. A write fails if its record has changed since.
    """

    changes: tuple[SetupChange, ...]
    notes: tuple[str, ...]
    steps: tuple[SetupStep, ...] = field(repr=False)
    etags: dict[str, str] = field(repr=False)

    @property
    def widens(self) -> bool:
        """Whether a change needs consent."""
        return any(each.widenings for each in self.changes)
