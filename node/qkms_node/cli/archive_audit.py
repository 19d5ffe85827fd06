"""Implements `qkms-node archive-audit`: moves old audit files into a folder of this node in the archive."""

from pathlib import Path

from qkms_node.config.node import Config
from qkms_node.service.audit.archiving import archive_folder, archive_older


def run(config: Config, target: Path, keep_days: float) -> str:
    """Archives what is older than `keep_days`; the node may be running. Returns the result as a message.

    Raises AuditBroken, OSError.
    """
    folder = archive_folder(config, target)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    moved = list(archive_older(config, folder, keep_days))
    size = sum(path.stat().st_size for path in moved)
    return f"{len(moved)} files moved to {folder}, {size / 1e6:.1f} MB compressed"
