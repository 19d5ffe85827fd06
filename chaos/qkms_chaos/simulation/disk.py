"""A simulated disk with a page cache and a platter: only fsynced data is certain to survive a power loss.

Killing the process loses no written data. A power loss keeps any part of the data that was not fsynced, by
sectors and in any order. Of names that were created, moved or removed, it keeps a prefix per folder, unless that
folder was fsynced. A disk can be told to fill up, or to kill the process at its k-th change. Folders count as
durable once created.
"""

import errno
import os
import random
from dataclasses import dataclass, field

SECTOR_BYTES = 512


class Killed(BaseException):
    """Ends the simulated process, like SIGKILL. Not an Exception, so that no handler for those can catch it."""


@dataclass(frozen=True)
class _Write:
    offset: int
    data: bytes


@dataclass(frozen=True)
class _Resize:
    size: int
    shrink: bool


@dataclass(eq=False)
class Inode:
    """`data`: the contents that processes see. `platter`: the durable contents. `pending`: unsynced changes.

    After a power loss the file is `platter` with any part of `pending`.
    """

    data: bytearray = field(default_factory=bytearray)
    platter: bytearray = field(default_factory=bytearray)
    pending: list[_Write | _Resize] = field(default_factory=list)

    def change(self, change: _Write | _Resize) -> None:
        _apply(self.data, change)
        self.pending.append(change)

    def sync(self) -> None:
        for change in self.pending:
            _apply(self.platter, change)
        self.pending.clear()

    def lose_power(self, rng: random.Random, survival: float) -> None:
        for change in self.pending:
            if isinstance(change, _Resize):
                if rng.random() < survival:
                    _apply(self.platter, change)
                continue
            for start in range(0, len(change.data), SECTOR_BYTES):
                if rng.random() < survival:
                    part = change.data[start : start + SECTOR_BYTES]
                    _apply(self.platter, _Write(change.offset + start, part))
        self.pending.clear()
        self.data = bytearray(self.platter)


def _apply(data: bytearray, change: _Write | _Resize) -> None:
    if isinstance(change, _Write):
        end = change.offset + len(change.data)
        if len(data) < end:
            data.extend(bytes(end - len(data)))
        data[change.offset : end] = change.data
    elif change.size > len(data):
        data.extend(bytes(change.size - len(data)))
    elif change.shrink:
        del data[change.size :]


@dataclass(frozen=True)
class _Naming:
    """A change of a file name. `inode` is None if the name was removed."""

    name: str
    inode: Inode | None
    also_gone: str | None = None

    def apply(self, names: dict[str, Inode]) -> None:
        if self.also_gone is not None:
            names.pop(self.also_gone, None)
        if self.inode is None:
            names.pop(self.name, None)
        else:
            names[self.name] = self.inode


class Disk:
    """The files of one node, by absolute name."""

    def __init__(self) -> None:
        self.names: dict[str, Inode] = {}
        self.capacity: int | None = None  # bytes; None: unlimited
        self.changes_left: int | None = None  # until the process is killed; None: never
        self.dead = False  # between a kill and the next start
        self._durable: dict[str, Inode] = {}
        self._pending: dict[str, list[_Naming]] = {}

    def is_clean(self, folder: str, suffix: str) -> bool:
        """True if a power loss would not change any file in `folder` whose name ends with `suffix`."""
        if any(naming.inode and naming.name.endswith(suffix) for naming in self._pending.get(folder, ())):
            return False
        return not any(
            inode.pending
            for name, inode in self.names.items()
            if name.endswith(suffix) and name.startswith(folder + "/")
        )

    def free_bytes(self) -> int:
        """Free space."""
        return 2**40 if self.capacity is None else max(0, self.capacity - self.used_bytes())

    def used_bytes(self) -> int:
        """Used space."""
        return sum(len(inode.data) for inode in self.names.values())

    def wipe(self) -> None:
        """Replaces the disk with an empty one."""
        self.names.clear()
        self._durable.clear()
        self._pending.clear()

    def image(self) -> dict[str, bytes]:
        """Returns the contents of every file, like a snapshot of a virtual machine's disk."""
        return {name: bytes(inode.data) for name, inode in self.names.items()}

    def go_back(self, image: dict[str, bytes]) -> None:
        """Reverts the disk to `image`."""
        self.wipe()
        for name, data in image.items():
            self.names[name] = self._durable[name] = Inode(bytearray(data), bytearray(data))

    # Operations of the process.

    def lookup(self, name: str) -> Inode:
        """Returns the file. Raises FileNotFoundError."""
        self.require_alive()
        inode = self.names.get(name)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
        return inode

    def create(self, name: str) -> Inode:
        self._count()
        inode = Inode()
        self._rename(_Naming(name, inode))
        return inode

    def remove(self, name: str) -> None:
        self.lookup(name)
        self._count()
        self._rename(_Naming(name, None))

    def move(self, source: str, target: str) -> None:
        """Renames a file, replacing the target."""
        inode = self.lookup(source)
        self._count()
        self._rename(_Naming(target, inode, source))

    def write(self, inode: Inode, offset: int, data: bytes) -> None:
        """Raises OSError (ENOSPC)."""
        self._require_space(offset + len(data) - len(inode.data))
        if self.changes_left == 1:
            inode.change(_Write(offset, data[: len(data) // 2]))
        self._count()
        inode.change(_Write(offset, data))

    def resize(self, inode: Inode, size: int, *, shrink: bool) -> None:
        """Raises OSError (ENOSPC)."""
        self._require_space(size - len(inode.data))
        self._count()
        if shrink or size > len(inode.data):
            inode.change(_Resize(size, shrink))

    def sync(self, inode: Inode) -> None:
        self._count()
        inode.sync()

    def sync_folder(self, folder: str) -> None:
        self._count()
        for naming in self._pending.pop(folder, ()):
            naming.apply(self._durable)

    def require_alive(self) -> None:
        """Raises Killed if the process was killed, so that it does nothing more even if it caught Killed."""
        if self.dead:
            raise Killed

    # Faults.

    def lose_power(self, rng: random.Random) -> None:
        """Simulates a power loss; afterwards the files contain only what the platter holds."""
        survival = rng.choice((0.0, 0.0, 0.5, 0.9, 1.0))
        for folder in sorted(self._pending):
            pending = self._pending[folder]
            kept = len(pending) if survival == 1.0 else rng.randint(0, len(pending)) if survival else 0
            for naming in pending[:kept]:
                naming.apply(self._durable)
        self._pending.clear()
        self.names = dict(self._durable)
        for name in sorted(self.names):
            self.names[name].lose_power(rng, survival)

    def _rename(self, naming: _Naming) -> None:
        naming.apply(self.names)
        folder = naming.name.rpartition("/")[0]
        self._pending.setdefault(folder, []).append(naming)

    def _count(self) -> None:
        self.require_alive()
        if self.changes_left is not None:
            self.changes_left -= 1
            if self.changes_left <= 0:
                self.changes_left = None
                self.dead = True
                raise Killed

    def _require_space(self, growth: int) -> None:
        self.require_alive()
        if self.capacity is not None and growth > 0 and growth > self.free_bytes():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
