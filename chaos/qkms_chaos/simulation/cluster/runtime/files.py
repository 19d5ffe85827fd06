"""Sends the file operations of the whole standard library to the simulated disks, if they name a file there."""

import io
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from fnmatch import fnmatchcase
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from weakref import WeakKeyDictionary

from qkms_chaos.simulation.cluster.runtime.patches import Patches
from qkms_chaos.simulation.disk import Disk, Inode
from qkms_chaos.simulation.system_calls import FIRST_DESCRIPTOR, ROOT, OpenFile, SystemCalls

_CALLS = (
    *("open", "close", "pread", "pwrite", "write", "ftruncate", "posix_fallocate", "fsync", "fdatasync"),
    *("stat", "fstat", "statvfs", "rename", "replace", "unlink", "mkdir", "listdir", "scandir"),
)


class FileSystem(SystemCalls):
    """Adds the calls that a node makes outside its consensus engine. A folder exists while it has a file."""

    def __init__(self, disks: dict[str, Disk], synced: Callable[[], None]) -> None:
        super().__init__(disks)
        self._synced = synced
        self._numbers: WeakKeyDictionary[Inode, int] = WeakKeyDictionary()
        self._unused_numbers = count(1)

    def mount(self, patches: Patches) -> None:
        """Serves the paths under ROOT until `patches` are undone."""
        for name in _CALLS:
            _redirect(patches, os, name, getattr(self, name))
        _redirect(patches, io, "open", self._open_file)
        _redirect(patches, Path, "glob", self._glob)
        _redirect(patches, Path, "iterdir", self._glob)

    def write(self, descriptor: int, data: bytes | memoryview) -> int:
        """Appends, as all users of this call do."""
        return self.pwrite(descriptor, data, len(self._file(descriptor)[1].data))

    def fsync(self, descriptor: int) -> None:
        super().fsync(descriptor)
        self._synced()

    fdatasync = fsync
    replace = SystemCalls.rename

    def stat(self, path: str | Path, *, follow_symlinks: bool = True) -> Any:
        disk = self.disk(str(path))
        if any(name.startswith(f"{path}/") for name in disk.names):
            return SimpleNamespace(st_mode=stat.S_IFDIR | 0o700, st_dev=id(disk))
        return self._describe(disk.lookup(str(path)))

    def fstat(self, descriptor: int) -> Any:
        return self._describe(self._file(descriptor)[1])

    def statvfs(self, path: str | Path) -> Any:
        disk = self.disk(str(path))
        free = disk.free_bytes()
        return SimpleNamespace(f_frsize=1, f_bavail=free, f_bfree=free, f_blocks=free + disk.used_bytes())

    def unlink(self, path: str | Path) -> None:
        self.disk(str(path)).remove(str(path))

    def mkdir(self, path: str | Path, mode: int = 0o777) -> None:
        self.disk(str(path)).require_alive()

    def listdir(self, path: str | Path) -> list[str]:
        return [each.name for each in self._glob(Path(path))]

    def scandir(self, path: str | Path) -> AbstractContextManager[list[SimpleNamespace]]:
        """Like `listdir`, it has only regular files."""
        tests = dict.fromkeys(("is_symlink", "is_dir"), lambda **_: False)
        return nullcontext([SimpleNamespace(name=name, **tests) for name in self.listdir(path)])

    def _glob(self, folder: Path, pattern: str = "*") -> Iterator[Path]:
        disk = self.disk(str(folder))
        disk.require_alive()
        paths = (Path(name) for name in sorted(disk.names) if name.rpartition("/")[0] == str(folder))
        return (path for path in paths if fnmatchcase(path.name, pattern))

    def _open_file(self, file: int | str | Path, mode: str = "r", *_: object, **__: object) -> Any:
        raw = OpenFile(self, file, mode if "b" in mode else f"{mode}b")
        if raw.writable():
            return raw if "b" in mode else io.TextIOWrapper(raw, "utf-8", write_through=True)
        return io.BufferedReader(raw) if "b" in mode else io.TextIOWrapper(io.BufferedReader(raw), "utf-8")

    def _describe(self, inode: Inode) -> Any:
        return SimpleNamespace(
            st_mode=stat.S_IFREG | 0o600,
            st_uid=os.geteuid(),
            st_size=len(inode.data),
            st_dev=0,
            st_ino=self._numbers.setdefault(inode, next(self._unused_numbers)),
            st_nlink=1,
            st_mtime=0.0,
            st_ctime_ns=0,
        )


def _redirect(patches: Patches, owner: object, name: str, simulated: Callable[..., Any]) -> None:
    real = getattr(owner, name)

    def call(file: Any, *arguments: object, **named: object) -> Any:
        is_simulated = file >= FIRST_DESCRIPTOR if isinstance(file, int) else str(file).startswith(f"{ROOT}/")
        return (simulated if is_simulated else real)(file, *arguments, **named)

    patches.patch(owner, name, call)
