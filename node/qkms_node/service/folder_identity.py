"""Tells a folder from the mount point that remains when its disk is gone.

A path names whichever disk is mounted there. So a node leaves an empty file with a random name in a folder when it
first uses it, and remembers that name in its data folder. Each node has its own, so nodes that share a folder need
not agree on one, and releases that know none can share it too. A copy of the whole folder keeps its identity.
"""

import errno
import hashlib
import os
import secrets
import shlex
import threading
from pathlib import Path

from qkms.fs import lookup
from qkms.fs.atomic import replace_durably, sync_folder, write_temporary
from qkms.sentences import Text
from qkms_node.config.sections import NodeSection

_ID_BYTES = 8


class FolderUnknown(OSError):
    """The folder at a path is not the one that this node has used."""


class FolderIdentity:
    """What this node knows of the folder at `path`. Another path in the configuration is another folder."""

    def __init__(self, path: Path, node: NodeSection) -> None:
        self._path = path.absolute()
        self._node_id = node.id
        self._memory = node.data_dir / "folders" / hashlib.sha256(os.fsencode(self._path)).hexdigest()[:16]
        self._new_id = secrets.token_bytes(_ID_BYTES)
        self._mark: Path | None = None
        self._was_mount_point = False
        self._adopting = threading.Lock()

    def require(self) -> None:
        """Adopts the folder at its first use, and never creates it. Blocks; raises FolderUnknown, OSError."""
        with self._adopting:
            mark = self._mark = self._mark or self._recall() or self._adopt()
        if not lookup.exists(mark):
            self._path.stat()
            # systemd sets this variable for an installed node. Its mount may refuse even root.
            sudo = "sudo -u qkms " if os.environ.get("USER") == "qkms" else ""
            raise FolderUnknown(
                errno.ENODEV,
                "this is not the folder that this node has used, so it writes nothing there; mount the right "
                f"disk, or adopt this folder with `{sudo}touch {shlex.quote(str(mark))}`",
                str(self._path),
            )

    def is_replaced(self) -> bool:
        """Whether this node has used another folder at the path. Adopts nothing. Blocks; raises OSError."""
        mark = self._recall()
        return mark is not None and not lookup.exists(mark)

    def _recall(self) -> Path | None:
        try:
            return self._locate_mark(self._memory.read_bytes())
        except FileNotFoundError:
            return None

    def _adopt(self) -> Path:
        self._path.stat()
        if os.path.ismount(self._path):
            self._was_mount_point = True
        elif self._was_mount_point:  # the operator repairs a mount on which the mark could not be written
            problem = "its disk was unmounted; mount it again, or restart the node to use the folder as it is"
            raise FolderUnknown(errno.ENODEV, problem, str(self._path))
        write_temporary(mark := self._locate_mark(self._new_id), b"")
        sync_folder(self._path)
        self._memory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        sync_folder(self._memory.parent.parent)
        replace_durably(self._memory, self._new_id)
        return mark

    def _locate_mark(self, folder_id: bytes) -> Path:
        return self._path / f".qkms-id-{self._node_id}-{folder_id[:_ID_BYTES].hex()}"


def describe_failure(error: OSError, folder: Path, setting: str) -> str:
    """Says what failed in the folder of a setting, and what to do."""
    advice = "" if isinstance(error, FolderUnknown) else f"check the folder and disk of {setting}"
    return describe_error(error, folder, advice)


def describe_error(error: OSError, folder: Path | None = None, advice: str = "") -> str:
    """Names the file of an error, or else the folder, and quotes the reason."""
    path, reason = error.filename or folder, error.strerror or error
    return Text(f'the error at {path} is "{reason}"', advice, message=Text(f"{path}: {reason}", advice))
