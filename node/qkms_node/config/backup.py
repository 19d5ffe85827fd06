"""The section [backup] of a node's configuration."""

from pathlib import Path
from typing import Annotated

import msgspec

from qkms_node.config.fields import Section


class BackupSection(Section, frozen=True):
    """[backup] scheduled backups to the recovery key, and every change in between. Not at a witness."""

    dir: Path
    """Folder for the backups, which nodes may share. It must exist, and be mounted at the first start."""
    interval_hours: Annotated[float, msgspec.Meta(ge=0.001, le=8_784)] = 6
    """Age of the folder's newest backup at which the node makes another."""
    keep: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 28
    """Number of intact regular backups that stay in the folder; older ones are deleted, with their segments."""
    copy_audit: bool = True
    """Whether the node copies the audit records of mutations to the folder, for a restore to apply them again."""

    @property
    def interval_ms(self) -> int:
        """The interval in milliseconds."""
        return round(self.interval_hours * 3_600_000)
