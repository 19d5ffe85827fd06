"""Asks whether files exist, without taking an error for absence.

The standard library's `exists`, `is_file`, `is_dir` and `glob` answer "no" when a folder may not be entered or a
mount fails, and which errors they hide depends on the version of Python. A restore would then leave out keys, and
a node would replace its seal key. Here a file is absent only if the system says that there is no such file. Every
other error is raised as an OSError that names the path.

To read a file, open it instead of asking first. `make lint` refuses the standard library's functions.
"""

import errno
import os
import stat
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

# No file can be below a regular file, or have a name that is too long.
_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)


def find_mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    """Returns the type and permissions of a file, or None if there is no such file. Raises OSError."""
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # the name has a character that no file name can have
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise


def exists(path: Path, *, follow_symlinks: bool = True) -> bool:
    """Whether there is a file of any type. Raises OSError."""
    return find_mode(path, follow_symlinks=follow_symlinks) is not None


def is_file(path: Path) -> bool:
    """Whether the path leads to a regular file. Raises OSError."""
    return stat.S_ISREG(find_mode(path) or 0)


def is_dir(path: Path) -> bool:
    """Whether the path leads to a folder. Raises OSError."""
    return stat.S_ISDIR(find_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    """Whether the path is a symbolic link, wherever it leads. Raises OSError."""
    return stat.S_ISLNK(find_mode(path, follow_symlinks=False) or 0)


def is_visible(name: str | Path, *, follow_symlinks: bool = True) -> bool:
    """Whether this user can see a file now. False proves nothing, because it also stands for every error.

    Use it only where "unknown" needs the same treatment as "absent", as when a message hides a name that may be a
    secret.
    """
    try:
        return bool(os.fspath(name)) and exists(Path(name), follow_symlinks=follow_symlinks)
    except OSError:
        return False


def read_optional(path: Path) -> bytes | None:
    """Returns the content of a file, or None if there is no such file. Raises OSError."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def list_folder(folder: Path, pattern: str = "*") -> list[Path]:
    """Returns the entries whose names match, in order; none if there is no such folder. Raises OSError."""
    try:
        return sorted(path for path in folder.iterdir() if fnmatchcase(path.name, pattern))
    except OSError as error:
        if error.errno in _ABSENT:
            return []
        raise


def scan_names(folder: Path) -> Iterator[str]:
    """Yields the names in a folder that may be too large to list, in no order. Raises OSError."""
    return (dir_entry.name for dir_entry in _scan(folder))


def list_links(folder: Path) -> list[Path]:
    """Returns the symbolic links in such a folder. Raises OSError."""
    return sorted(folder / dir_entry.name for dir_entry in _scan(folder) if dir_entry.is_symlink())


def list_subfolders(folder: Path) -> list[Path]:
    """Returns the folders in such a folder that `list_tree` would enter. Raises OSError."""
    names = (dir_entry.name for dir_entry in _scan(folder) if dir_entry.is_dir(follow_symlinks=False))
    return sorted(folder / name for name in names if name != "lost+found")


def _scan(folder: Path) -> Iterator[os.DirEntry[str]]:
    try:
        scan = os.scandir(folder)
    except OSError as error:
        if error.errno in _ABSENT:
            return
        raise
    with scan as entries:
        yield from entries


def list_tree(folder: Path, pattern: str = "*") -> Iterator[Path]:
    """Yields the matching entries at any depth, in order. Raises OSError.

    It enters neither linked folders nor `lost+found`, which a volume has at its top and only root can read.
    """
    for path in list_folder(folder):
        if fnmatchcase(path.name, pattern):
            yield path
        if path.name != "lost+found" and stat.S_ISDIR(find_mode(path, follow_symlinks=False) or 0):
            yield from list_tree(path, pattern)
