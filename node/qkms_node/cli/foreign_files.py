"""The part of `qkms-node check` about files that the node's user cannot use, as after a start as root.

The node's user is whoever runs the check. For root, it is the owner of the data folder.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from qkms.fs import lookup
from qkms_node.config.node import Config

_STATE = ("raft", "audit", "lock", "roots.sealed", "pin.rejected")
"""What a node must open to start. Anything else in its data folder is optional, or not the node's."""
_SHOWN = 3


def find_foreign_files(config: Config) -> Iterator[str]:
    """Yields the problem, if there is one; begins with the field."""
    folder = config.node.data_dir
    if not os.access(folder, os.W_OK | os.X_OK):
        return  # it is missing, or this is not the node's user
    owner = folder.stat()
    found = [path for name in _STATE for path in _list_unusable(folder / name, owner)]
    if found:
        more = f" and {len(found) - _SHOWN} more" if len(found) > _SHOWN else ""
        yield (
            f"node.data_dir: the node's user cannot open {', '.join(map(str, found[:_SHOWN]))}{more}, as after a "
            f"start as root; as root, run: chown -R {os.geteuid() or owner.st_uid} {folder}"
        )
    key_file = config.seal.key_file
    with suppress(OSError):  # the check of the seal reports that, and what any other user cannot read
        if key_file and not os.geteuid() and not _permits(key_file, owner, os.R_OK):
            yield f"seal.key_file: the node's user cannot read {key_file}; run: chown {owner.st_uid} {key_file}"


def _list_unusable(path: Path, owner: os.stat_result) -> Iterator[Path]:
    with suppress(OSError):  # a running node removes files
        is_folder = lookup.is_dir(path) and not lookup.is_symlink(path)
        # Many files are replaced and never written to, so that reading is all that is certain.
        if not _permits(path, owner, os.R_OK | os.W_OK | os.X_OK if is_folder else os.R_OK):
            yield path
        elif is_folder:
            for inner in sorted(path.iterdir()):
                yield from _list_unusable(inner, owner)


def _permits(path: Path, owner: os.stat_result, wanted: int) -> bool:
    status = path.stat()
    if os.geteuid():
        return os.access(path, wanted)
    mode = stat.S_IMODE(status.st_mode)
    # Root cannot tell which groups the node will have, so a permission of the file's group counts.
    granted = mode >> 6 if status.st_uid == owner.st_uid else mode >> 3 | mode
    return owner.st_uid == 0 or granted & wanted == wanted
