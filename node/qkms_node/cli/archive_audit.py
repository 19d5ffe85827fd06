"""Implements `qkms-node archive-audit`: moves old audit files into a folder of this node in the archive."""

from pathlib import Path

import click

from qkms.cli.parameters import Duration
from qkms.fs import lookup
from qkms.fs.permissions import keep_owner
from qkms.plurals import count_of
from qkms_node.cli.options import PATH, NodeCommand, config_option, open_layout, read_config
from qkms_node.cli.unit import become_owner
from qkms_node.config.node import Config
from qkms_node.service.audit.archiving import archive_folder, archive_older
from qkms_node.service.folder_identity import FolderIdentity


@click.command("archive-audit", cls=NodeCommand)
@config_option
@click.option("--to", type=PATH, required=True, metavar="FOLDER", help="The archive.")
@click.option(
    "--keep-days",
    type=Duration(unit="d"),
    default=30,
    help="Leave newer files in place: days, or a duration such as 12h. Default: 30.",
)
def command(config_file: Path | None, to: Path, keep_days: float) -> None:
    """Compress old audit files and move them into an archive.

    Run it once a day. The node may be running.
    """
    layout = open_layout(config_file)
    config = read_config(layout)
    if layout.unit is not None and _belongs_to_node(config, to, layout.home):
        to = to.resolve()
        become_owner(layout.home)
    print(run(config, to, keep_days))


def _belongs_to_node(config: Config, target: Path, home: Path) -> bool:
    """Whether the node's user must write the archive: the node uses it too, or its mount may refuse root."""
    if _is_configured(config, target):
        return True
    target = target.resolve()
    try:
        nearest = next(path for path in (target, *target.parents) if lookup.exists(path))
    except PermissionError:
        return True
    own = archive_folder(config, target)  # root may have begun this archive
    return (own if lookup.is_visible(own) else nearest).stat().st_uid == home.stat().st_uid


def _is_configured(config: Config, target: Path) -> bool:
    return config.audit.archive_dir is not None and config.audit.archive_dir.resolve() == target.resolve()


def run(config: Config, target: Path, keep_days: float) -> str:
    """Archives what is older than `keep_days`; the node may be running. Returns the result as a message.

    Raises AuditBroken, OSError.
    """
    folder = archive_folder(config, target)
    with keep_owner(config.node.data_dir):
        if (configured := config.audit.archive_dir) is not None and _is_configured(config, target):
            FolderIdentity(configured, config.node).require()
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        moved = list(archive_older(config, folder, keep_days))
    size = sum(path.stat().st_size for path in moved)
    return f"{count_of(len(moved), 'file')} moved to {folder}, {size / 1e6:.1f} MB compressed"
