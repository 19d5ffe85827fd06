"""What a replay has to tell the operator."""

from dataclasses import dataclass, field
from typing import NamedTuple

from qkms_node.ledger.roots.records import Task

type Check = tuple[Task, str, int]
"""The kind, subject and number of a TaskRecord."""


class Finding(NamedTuple):
    """What happened to the resource `name` at `time_ms`, after the backup.

    If it is left to the operator, `task` lets the status find out whether that is done.
    """

    name: str
    text: str
    time_ms: int
    task: Check | None = None


@dataclass
class Findings:
    """The findings of a replay, by kind.

    Attributes:
        applied: The changes that are in effect after the restore.
        lost: What was added after the backup, and does not come back.
        unapplied: The changes that are left to the operator.
        rotations: By key id, the primary version that needs a new successor, because its successor is lost.
        later_versions: The key id and number of each later version that comes back.
        unseen_versions: The same for those that only the audit log shows, and that stay in the backup folder.
    """

    applied: list[Finding] = field(default_factory=list)
    lost: list[Finding] = field(default_factory=list)
    unapplied: list[Finding] = field(default_factory=list)
    rotations: dict[str, int] = field(default_factory=dict)
    later_versions: list[tuple[str, int]] = field(default_factory=list)
    unseen_versions: list[tuple[str, int]] = field(default_factory=list)
