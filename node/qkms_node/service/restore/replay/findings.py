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
    """`applied`: in effect after the restore. `lost`: added after the backup. `unapplied`: left to the operator.

    `rotations`: by key id, the primary version that needs a successor, because its own is lost.
    """

    applied: list[Finding] = field(default_factory=list)
    lost: list[Finding] = field(default_factory=list)
    unapplied: list[Finding] = field(default_factory=list)
    rotations: dict[str, int] = field(default_factory=dict)
