"""Keeps files and folders in their order of modification while some of the files are replaced.

A job that keeps the latest backups would otherwise delete just those, because the rewrapped ones look newer.
A rewrapped file cannot keep its time either: its size stays the same, so `rsync` and `aws s3 sync` would miss the
change. So it gets a new time, and so does every newer file of its kind. Files are taken newest first, and each
gets a slightly earlier time than the one before, so the order is also right if the command is interrupted.
Folders get their former time back.
"""

import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from qkms_client.age.replacing import TEMPORARY
from qkms_client.cli.sealed_files import is_sealed

_MAX_SPAN_NS = 60 * 10**9
_STEP_NS = (1_000, 10**9)
"""The least and the greatest distance between two new times. Some programs compare only whole seconds."""


class FileOrder:
    """The order of some encrypted files, and of their neighbours that are encrypted too, or have similar names.

    `fail` gets each file or folder whose time cannot be set.
    """

    def __init__(self, paths: Iterable[str], fail: Callable[[str, OSError], None]) -> None:
        self._fail = fail
        self._times = _read_times(paths)
        self._times |= _read_times(_list_newer_neighbours(self._times))
        self._waiting = sorted(self._times, key=self._times.__getitem__)
        self._next_ns = time.time_ns()
        span_ns = min(_MAX_SPAN_NS, self._next_ns - max(self._times.values(), default=0))
        self._step_ns = min(max(span_ns // (len(self._times) + 1), _STEP_NS[0]), _STEP_NS[1])

    def sort(self, paths: Iterable[str]) -> list[str]:
        """Returns the paths in the order in which to replace them."""
        ranks = {path: rank for rank, path in enumerate(self._waiting)}
        return sorted(paths, key=lambda path: -ranks.get(os.path.realpath(path), -1))

    @contextmanager
    def replacing(self, path: str) -> Iterator[None]:
        """Surrounds an attempt to replace a file, and then corrects the times that it has changed."""
        real = os.path.realpath(path)
        folder = str(Path(real).parent)
        before = _read_times([real, folder])
        try:
            yield
        finally:
            after = _read_times([real, folder])
            while real in self._times and after.get(real) != before.get(real):
                del self._times[newest := self._waiting.pop()]
                self._set_time(newest, self._next_ns)
                self._next_ns -= self._step_ns
            if folder in before and after.get(folder) != before[folder]:
                with suppress(OSError):  # only the owner of a shared folder, such as /tmp, may set its time
                    os.utime(folder, ns=(before[folder], before[folder]))

    def _set_time(self, path: str, time_ns: int) -> None:
        try:
            os.utime(path, ns=(time_ns, time_ns))
        except FileNotFoundError:
            pass
        except OSError as error:
            reason = f"it now looks older than a rewrapped file, because its time cannot be set: {error.strerror}"
            self._fail(path, OSError(error.errno, reason))


def _list_newer_neighbours(times: dict[str, int]) -> Iterator[str]:
    since_ns = min(times.values(), default=0)
    series = {_name_series(Path(path).name) for path in times}
    for folder in {Path(path).parent for path in times}:
        with suppress(OSError), os.scandir(folder) as entries:  # a folder may be writable without being readable
            for dir_entry in entries:
                if dir_entry.path in times or TEMPORARY.fullmatch(dir_entry.name):
                    continue
                with suppress(OSError):
                    if not dir_entry.is_file(follow_symlinks=False) or dir_entry.stat().st_mtime_ns <= since_ns:
                        continue
                    if _name_series(dir_entry.name) in series or is_sealed(dir_entry.path):
                        yield dir_entry.path


def _name_series(name: str) -> str:
    """Returns what `dump-01.sql.age`, `dump-02.sql.gz` and `dump-02.sha256` have in common."""
    return re.sub(r"[0-9]+", "0", name.lstrip(".").partition(".")[0])


def _read_times(paths: Iterable[str]) -> dict[str, int]:
    times = {}
    for path in paths:
        with suppress(OSError):  # the file has gone, or its rewrap reports that
            times[os.path.realpath(path)] = Path(path).stat().st_mtime_ns
    return times
