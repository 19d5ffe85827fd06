"""The part of `qkms-node check` about the folders for backups and archives, which are often network mounts."""

import os
from collections.abc import Iterator
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.disks import Disks
from qkms.system.detached import start_detached
from qkms_node.cli.unit import read_setting
from qkms_node.config import layout
from qkms_node.config.node import Config

PATIENCE_S = 10.0
USUAL_MOUNT = Path("/mnt/backups")


def find_folder_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each folder that this user cannot write. A mount that hangs does not stop it."""
    for field, folder in _list_folders(config):
        try:
            problem = start_detached(_explain_unwritable, folder).result(PATIENCE_S)
        except TimeoutError:
            problem = f"has not responded for {PATIENCE_S:.0f} s; check its mount"
        except OSError as error:
            problem = f"cannot be used: {error.strerror}; check its mount, which must admit the node's user"
        if problem:
            yield f"{field}: {folder} {problem}"


def find_unit_warnings(config: Config, home: Path) -> Iterator[str]:
    """Yields a warning for each mount on which the start of the node's unit depends. Touches no mount."""
    if home.parent != layout.VOLUMES.resolve():
        return
    unit = f"qkms-node@{home.name}.service"
    try:
        lines = read_setting(unit, "ReadWritePaths")
    except OSError as error:
        yield f"{unit}: was not checked: {error.filename}: {error.strerror}"
        return
    for path in (Path(word.lstrip("-+")) for line in lines for word in line.split()):
        is_optional = not config.node.data_dir.is_relative_to(path)
        if is_optional and (path == USUAL_MOUNT or Disks().is_remote(path)):
            yield (
                f"{unit}: ReadWritePaths= names {path}, so the node cannot start while a mount there hangs or "
                "refuses root; install this release's units (docs/operate/upgrade.md), and let that setting name "
                "only a local folder above the mount"
            )


def _list_folders(config: Config) -> Iterator[tuple[str, Path]]:
    if config.audit.archive_dir is not None:
        yield "audit.archive_dir", config.audit.archive_dir
    if config.backup is not None:
        yield "backup.dir", config.backup.dir


def _explain_unwritable(folder: Path) -> str:
    if not lookup.is_dir(folder):
        return "is no folder that this user can write; create it, or mount its disk"
    if os.access(folder, os.W_OK | os.X_OK):
        return ""
    if os.statvfs(folder).f_flag & os.ST_RDONLY:
        return "is on a read-only file system; mount it for writing"
    return (
        f"belongs to the user {folder.stat().st_uid}, and this user, {os.geteuid()}, cannot write there; check "
        "that its disk is mounted, and let the node's user write to it. Nodes that share it need the same user id"
    )
