"""What a replay has to tell the operator."""

from dataclasses import dataclass, field
from typing import NamedTuple


class Finding(NamedTuple):
    """What happened to the resource `name` at `time_ms`, after the backup."""

    name: str
    text: str
    time_ms: int


@dataclass
class Findings:
    """The findings of a replay, by kind.

    Attributes:
        applied: The changes that are in effect after the restore.
        lost: What was added after the backup, and does not come back.
        unapplied: The changes that are left to the operator.
        rotations: By key id, the primary version that needs a new successor, because its successor is lost.
    """

    applied: list[Finding] = field(default_factory=list)
    lost: list[Finding] = field(default_factory=list)
    unapplied: list[Finding] = field(default_factory=list)
    rotations: dict[str, int] = field(default_factory=dict)
