"""Tells whether whoever has the disk of one path also has another path.

Device numbers alone do not: partitions, logical volumes and subvolumes of one disk all have their own. So this
follows Linux's table of mounts down to the disks. Two paths count as separate only if both lead to disks in that
way. Where the trail ends earlier, as at ZFS, an overlay or a network share, the result is unknown.
"""

import re
from pathlib import Path
from typing import NamedTuple

from qkms.fs import lookup

_REMOTE = ("9p", "autofs", "ceph", "cifs", "fuse", "lustre", "nfs", "smb")
_IN_MEMORY = ("tmpfs", "ramfs")
_UNKNOWN = ""
"""Among the names of devices, this stands for others that cannot be found."""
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

    def reveals(self, stolen: Path, secret: Path) -> bool | None:
        """Whether somebody who takes the disks that hold `stolen` also gets `secret`; None if that is unknown.

        Neither path has to exist yet. An encrypted volume protects a secret, unless `stolen` is inside the same
        volume. Raises OSError.
        """
        stolen = _find_existing(stolen)
        secret = _find_existing(secret)
        one = self._find_mount(stolen)
        other = self._find_mount(secret)
        if one is None or other is None:
            return True if stolen.stat().st_dev == secret.stat().st_dev else None
        if one.kind in _IN_MEMORY or other.kind in _IN_MEMORY:
            return False
        taken = self._list_devices(one, decrypts=True)
        needed = self._list_devices(other, decrypts=False)
        if (taken & needed) - {_UNKNOWN}:
            return True
        return None if _UNKNOWN in taken | needed else False

    def is_remote(self, path: Path) -> bool:
        """Whether an absolute path is on a mount that needs a server. It follows no link, and so cannot hang."""
        mount = self._find_mount(path)
        return mount is not None and mount.kind.startswith(_REMOTE)

    def _find_mount(self, path: Path) -> _Mount | None:
        """Of several mounts at one point, the last hides the others."""
        above = (mount for mount in reversed(self._mounts) if path.is_relative_to(mount.point))
        return max(above, key=lambda mount: len(mount.point.parts), default=None)

    def _list_devices(self, mount: _Mount, *, decrypts: bool) -> set[str]:
        """Returns the names of a file system and of all the devices that it is stored on."""
        found: set[str] = set()
        waiting: list[_Mount | Path | None] = [mount]
        while waiting:
            layer = waiting.pop()
            if layer is None:
                found.add(_UNKNOWN)
            elif (name := _name_layer(layer)) not in found:
                found.add(name)
                waiting += (
                    self._list_below(layer, decrypts) if isinstance(layer, Path) else self._list_blocks(layer)
                )
        return found

    def _list_blocks(self, mount: _Mount) -> list[Path | None]:
        """Returns the block devices of a file system, as folders of sysfs. None stands for unknown ones."""
        if lookup.exists(numbered := self._sys / "dev/block" / mount.device):
            return [numbered.resolve()]
        # The device number of Btrfs is that of no disk, and its source names only one of its devices.
        source = Path(mount.source).name if mount.source.startswith("/dev/") else None
        blocks = lookup.list_folder(self._sys / "class/block")
        named = [each.resolve() for each in blocks if source in (each.name, _read(each / "dm/name"))]
        for volume in lookup.list_folder(self._sys / "fs/btrfs") if mount.kind == "btrfs" else ():
            members = [each.resolve() for each in lookup.list_folder(volume / "devices")]
            if not set(named).isdisjoint(members):
                return [*members]
        return [*named, None]

    def _list_below(self, block: Path, decrypts: bool) -> list[_Mount | Path | None]:
        """Returns what a block device is directly stored on; nothing for a disk."""
        if lookup.exists(block / "partition"):
            return [block.parent]
        if not decrypts and _read(block / "dm/uuid").startswith("CRYPT-"):
            return []
        if file := _read(block / "loop/backing_file"):
            return [self._find_mount(Path(file)), None]  # the name may be from another mount namespace
        if below := lookup.list_folder(block / "slaves"):
            return [each.resolve() for each in below]
        return [] if lookup.exists(block / "device") else [None]


def _name_layer(layer: _Mount | Path) -> str:
    if isinstance(layer, Path):
        return layer.name
    return f"zfs {layer.source.partition('/')[0]}" if layer.kind == "zfs" else layer.device


def _read(attribute: Path) -> str:
    return (lookup.read_optional(attribute) or b"").decode(errors="surrogateescape").strip()


def _parse_mount(line: str) -> _Mount:
    fields = [_ESCAPE.sub(lambda code: chr(int(code[1], 8)), field) for field in line.split(" ")]
    kind, source = fields[fields.index("-", 6) + 1 :][:2]
    return _Mount(Path(fields[4]), fields[2], kind, source)


def _find_existing(path: Path) -> Path:
    path = path.resolve()
    return next(one for one in (path, *path.parents) if lookup.exists(one))
