"""Tells whether whoever has the disk of one path also has another path.

Device numbers alone do not: partitions, logical volumes and subvolumes of one disk all have their own. So this
follows Linux's table of mounts down to the disks. What lies below a virtual disk or a network share stays unknown.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from qkms.fs import lookup

_REMOTE = ("9p", "autofs", "ceph", "cifs", "fuse", "lustre", "nfs", "smb")
_IN_MEMORY = ("tmpfs", "ramfs")
_ESCAPE = re.compile(r"\\([0-7]{3})")


class _Mount(NamedTuple):
    point: Path
    device: str
    kind: str
    source: str


class Disks:
    """The mounts of this process at one moment. `root`: the folder that has `proc` and `sys`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._sys = root / "sys"
        try:
            lines = (root / "proc/self/mountinfo").read_text(errors="surrogateescape").split("\n")
        except OSError:
            lines = []
        self._mounts = [_parse_mount(line) for line in lines if line]

    def reveals(self, stolen: Path, secret: Path) -> bool:
        """Whether the disks under `stolen` also hold `secret`. Neither has to exist yet. Raises OSError.

        An encrypted volume hides a secret, unless `stolen` is inside the same one.
        """
        stolen, secret = _find_existing(stolen), _find_existing(secret)
        one, other = self._find_mount(stolen), self._find_mount(secret)
        if one is None or other is None:
            return stolen.stat().st_dev == secret.stat().st_dev
        taken = set(self._list_devices(one, decrypts=True))
        return not taken.isdisjoint(self._list_devices(other, decrypts=False))

    def is_remote(self, path: Path) -> bool:
        """Whether an absolute path is on a mount that needs a server. It follows no link, and so cannot hang."""
        mount = self._find_mount(path)
        return mount is not None and mount.kind.startswith(_REMOTE)

    def _find_mount(self, path: Path) -> _Mount | None:
        """Of several mounts at one point, the last hides the others."""
        above = (mount for mount in reversed(self._mounts) if path.is_relative_to(mount.point))
        return max(above, key=lambda mount: len(mount.point.parts), default=None)

    def _list_devices(self, mount: _Mount, *, decrypts: bool) -> Iterator[str]:
        if mount.kind in _IN_MEMORY:
            return
        yield f"zfs {mount.source.partition('/')[0]}" if mount.kind == "zfs" else mount.device
        # The device number of Btrfs is that of no disk.
        for block in (self._sys / "dev/block" / mount.device, self._sys / "class/block" / Path(mount.source).name):
            if lookup.is_file(block / "dev"):
                yield from _descend(block.resolve(), decrypts=decrypts)
                return


def _descend(block: Path, *, decrypts: bool) -> Iterator[str]:
    """Yields a block device of sysfs, and all that it is stored on."""
    yield block.name
    if lookup.exists(block / "partition"):
        yield from _descend(block.parent, decrypts=decrypts)
    elif decrypts or not (lookup.exists(uuid := block / "dm/uuid") and uuid.read_text().startswith("CRYPT-")):
        for below in lookup.list_folder(block / "slaves"):
            yield from _descend(below.resolve(), decrypts=decrypts)


def _parse_mount(line: str) -> _Mount:
    fields = [_ESCAPE.sub(lambda code: chr(int(code[1], 8)), field) for field in line.split(" ")]
    kind, source = fields[fields.index("-", 6) + 1 :][:2]
    return _Mount(Path(fields[4]), fields[2], kind, source)


def _find_existing(path: Path) -> Path:
    path = path.resolve()
    return next(one for one in (path, *path.parents) if lookup.exists(one))
