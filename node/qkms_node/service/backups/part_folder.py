"""Stores growing logs as files that are each written once. All methods block, and raise OSError.

Mounts of buckets cannot append, or upload a file only once it has stopped changing. So each write is a new part,
and small parts are joined later. A joined part may not have left this machine yet, and a restore may be reading
its sources. They therefore stay for a while. A new part is not even read, since that postpones its upload too.
"""

import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from qkms import system
from qkms.backups.parts import Part, name_part, parse_part
from qkms.fs import lookup
from qkms.fs.atomic import sync_folder
from qkms_node.service.backups.compaction import plan_joins
from qkms_node.service.backups.folder import ABANDONED_S, BackupFolder

OVERLAP_S = 60.0
"""How long a part stays beside the one that replaces it."""
_COPY_BYTES = 1024 * 1024


class PartFolder:
    """A subfolder of the backup folder that stores logs as parts.

    Args:
        name: The name of the subfolder.
        suffix: The ending of the parts' file names.
        measure_header: Returns the size in bytes of the header that each part of a log repeats.
    """

    def __init__(
        self,
        backups: BackupFolder,
        name: str,
        suffix: str,
        is_intact: Callable[[Part], bool],
        measure_header: Callable[[Part], int] = lambda _: 0,
    ) -> None:
        self.path = backups.path / name
        self._backups = backups
        self._suffix = suffix
        self._is_intact = is_intact
        self._measure_header = measure_header
        self._seen_s: dict[Part, float] = {}
        self._damaged: set[Part] = set()
        self._written_stems: set[str] = set()

    def list_parts(self) -> list[Part]:
        """Returns the parts of all logs."""
        self._backups.require_identity()
        return list(filter(None, map(parse_part, lookup.list_folder(self.path, f"*{self._suffix}"))))

    def write(self, stem: str, first: int, last: int, pieces: Iterable[bytes]) -> Part:
        """Stores a part durably. It is visible only once it is complete."""
        self._backups.require_identity()
        if not lookup.exists(self.path):
            self.path.mkdir(mode=0o700, exist_ok=True)
            sync_folder(self._backups.path)
        part = name_part(self.path, stem, first, last, self._suffix)
        self._written_stems.add(stem)
        temporary = self.path / f".{part.path.name}.partial"
        temporary.unlink(missing_ok=True)
        try:
            with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                for piece in pieces:
                    self._backups.require_space(len(piece))
                    file.write(piece)
                file.flush()
                system.sync(file.fileno())
            temporary.rename(part.path)
        except OSError:
            with suppress(OSError):
                temporary.unlink()
            raise
        sync_folder(self.path)
        self._backups.require_identity()  # the disk may have left meanwhile
        return part

    def has_written(self, stem: str) -> bool:
        """Whether this process has written a part of the log `stem`.

        The names of the files cannot tell, because the node of a clone has the same id as this one.
        """
        return stem in self._written_stems

    def compact(self, is_own: Callable[[str], bool], growing: str, full_span: int, now_s: float) -> None:
        """Joins small parts, and deletes the parts that joined ones have replaced.

        A part that has appeared since the last call is left alone until the next call.

        Args:
            is_own: Selects the logs to compact, by their stems.
            growing: The stem of the only log that will get further parts.
            full_span: The span from which a part is no longer joined with others.
        """
        earlier = self._seen_s
        self._seen_s = {part: earlier.get(part, now_s) for part in self.list_parts() if is_own(part.stem)}
        self._damaged.intersection_update(self._seen_s)
        logs: defaultdict[str, list[Part]] = defaultdict(list)
        for part in sorted(self._seen_s.keys() & earlier.keys()):
            logs[part.stem].append(part)
        for stem, parts in logs.items():
            with suppress(FileNotFoundError):  # the retention of any node may delete them
                self._delete_covered(parts, now_s)
                for run in plan_joins(set(parts) - self._damaged, full_span, is_growing=stem == growing):
                    self._join(run, now_s)

    def delete_abandoned(self) -> None:
        """Deletes the partial files that nodes left when they crashed."""
        for path in lookup.list_folder(self.path, f".*{self._suffix}.partial"):
            with suppress(FileNotFoundError):
                if time.time() - path.stat().st_mtime > ABANDONED_S:
                    path.unlink()

    def _delete_covered(self, parts: list[Part], now_s: float) -> None:
        left = set(parts)
        for cover in sorted(parts, key=lambda part: -part.span):
            is_settled = cover.span > 1 and now_s - self._seen_s[cover] >= OVERLAP_S
            if is_settled and (covered := set(filter(cover.covers, left))) and self._verify(cover):
                left -= covered
                for part in covered:
                    part.path.unlink(missing_ok=True)

    def _join(self, run: Sequence[Part], now_s: float) -> None:
        if len(list(filter(self._verify, run))) < len(run):
            return
        joined = self.write(run[0].stem, run[0].first, run[-1].last, self._read_joined(run))
        if self._is_intact(joined):
            self._seen_s[joined] = now_s
            self._damaged.discard(joined)
        else:  # they do not follow each other, and the same attempt would fail again
            self._damaged.add(run[0])
            joined.path.unlink()

    def _read_joined(self, run: Sequence[Part]) -> Iterator[bytes]:
        header_bytes = self._measure_header(run[0])
        for part in run:
            with part.path.open("rb") as file:
                file.seek(0 if part is run[0] else header_bytes)
                yield from iter(partial(file.read, _COPY_BYTES), b"")

    def _verify(self, part: Part) -> bool:
        if part not in self._damaged and not self._is_intact(part):
            self._damaged.add(part)
        return part not in self._damaged
