"""Keeps encrypted files in their order of modification while some of them are replaced.

A job that keeps the latest backups would otherwise delete just those, because the rewrapped ones look newer.
A rewrapped file cannot keep its time either: its size stays the same, so `rsync` and `aws s3 sync` would miss the
change. So it gets a new time, and so does every newer file. Files are taken newest first, and each gets a slightly
earlier time than the one before, so the order is also right if the command is interrupted.
"""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from qkms_client.age.replacing import TEMPORARY
from qkms_client.cli.sealed_files import is_sealed

_MAX_SPAN_NS = 60 * 10**9
_STEP_NS = (1_000, 10**9)
"""The least and the greatest distance between two new times. Some programs compare only whole seconds."""


class FileOrder:
    """The order of `found`, and of the encrypted files beside those of them that were `named` one by one.

    `fail` gets each file whose time cannot be set.
    """

    def __init__(self, found: Iterable[str], named: Iterable[str], fail: Callable[[str, OSError], None]) -> None:
        self._fail = fail
        self._times = _read_times(found)
        self._times |= _read_times(_list_newer_neighbours(named, min(self._times.values(), default=0)))
        self._waiting = sorted(self._times, key=self._times.__getitem__)
        self._next_ns = time.time_ns()
        span_ns = min(_MAX_SPAN_NS, self._next_ns - max(self._times.values(), default=0))
        self._step_ns = min(max(span_ns // (len(self._times) + 1), _STEP_NS[0]), _STEP_NS[1])

    def sort(self, paths: Iterable[str]) -> list[str]:
        """Returns the paths in the order in which to replace them."""
        ranks = {path: rank for rank, path in enumerate(self._waiting)}
        return sorted(paths, key=lambda path: -ranks.get(os.path.realpath(path), -1))

    def record_replacement(self, path: str) -> None:
        """Gives a new time to this file, and to the newer ones that do not have one yet."""
        replaced = os.path.realpath(path)
        while replaced in self._times:
            del self._times[newest := self._waiting.pop()]
            try:
                os.utime(newest, ns=(self._next_ns, self._next_ns))
            except FileNotFoundError:
                pass
            except OSError as error:
                reason = f"it now looks older than {path}, because its time cannot be set: {error.strerror}"
                self._fail(newest, OSError(error.errno, reason))
            self._next_ns -= self._step_ns


def _list_newer_neighbours(paths: Iterable[str], since_ns: int) -> Iterator[str]:
    for folder in {Path(os.path.realpath(path)).parent for path in paths}:
        with suppress(OSError), os.scandir(folder) as entries:  # a folder may be writable without being readable
            for dir_entry in entries:
                with suppress(OSError):
                    is_newer = dir_entry.is_file(follow_symlinks=False) and dir_entry.stat().st_mtime_ns > since_ns
                    if is_newer and not TEMPORARY.fullmatch(dir_entry.name) and is_sealed(dir_entry.path):
                        yield dir_entry.path


def _read_times(paths: Iterable[str]) -> dict[str, int]:
    times = {}
    for path in paths:
        with suppress(OSError):  # the file has gone, or its rewrap reports that
            times[os.path.realpath(path)] = Path(path).stat().st_mtime_ns
    return times
