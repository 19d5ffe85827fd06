"""Finds encrypted files among paths and in folders, by their content, and reports those that fail."""

import io
import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO

import click

from qkms.cli.parameters import STREAM
from qkms.fs import lookup
from qkms.plurals import count_of
from qkms_client.age.files import inspect_file
from qkms_client.age.header import START_BYTES, has_enough_start, looks_sealed
from qkms_client.age.replacing import TEMPORARY
from qkms_client.cli.files.data import open_input
from qkms_client.cli.printing.output import print_lines
from qkms_client.cli.printing.progress import Progress
from qkms_client.errors import QkmsError
from qkms_client.types import SealedFile

SUFFIX = ".age"


@dataclass(frozen=True)
class Found:
    """An encrypted file. `named`: on the command line, rather than found in a folder."""

    path: str
    header: SealedFile
    named: bool


@dataclass(frozen=True)
class Failure:
    """A file or folder that could not be read or changed. `reason` is the error's code."""

    path: str
    reason: str
    message: str


@dataclass
class Search:
    """The result of `find_sealed_files`. `ignored`: the number of files in folders that are not sealed.

    `links`: symbolic links to places that were not searched.
    """

    found: list[Found] = field(default_factory=list)
    links: list[str] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    ignored: int = 0

    def fail(self, path: str, error: QkmsError | OSError) -> None:
        """Records a failure, and prints it on stderr."""
        if isinstance(error, QkmsError):
            failure = Failure(path, error.reason, error.message)
        else:
            failure = Failure(path, "FILE_ERROR", error.strerror or str(error))
        self.failures.append(failure)
        print_lines(f"qkms: {path}: {failure.reason}: {failure.message}", err=True)


def find_sealed_files(paths: Iterable[str]) -> Search:
    """Reads the headers of files, and of the files in folders and their subfolders; each file once.

    Raises click.UsageError if one of the paths does not exist.
    """
    places = {path: Path(os.path.realpath(path)) for path in paths}
    for path in places.keys() - {STREAM}:
        try:
            os.stat(path)  # noqa: PTH116 (Path takes an empty name for the current folder)
        except OSError as error:
            raise click.UsageError(f"cannot read {path}: {error.strerror}") from None
    search = Search()
    progress = Progress()
    seen = set[str]()
    for given in places:
        named = given == STREAM or not lookup.is_dir(Path(given))
        for path in [given] if named else _walk(given, list(places.values()), search):
            if (real := os.path.realpath(path)) not in seen:
                seen.add(real)
                _read(path, named, search)
                progress.report(f"{count_of(len(seen), 'file')} searched")
    return search


def is_sealed(path: str) -> bool:
    """Whether a regular file is sealed, or is named like one. Raises OSError."""
    with Path(path).open("rb") as file:
        return looks_sealed(file.read(START_BYTES)) or path.endswith(SUFFIX)


def peek_start(file: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Returns enough of a file for `looks_sealed`, and a stream that still has all of it."""
    start = b""
    while not has_enough_start(start) and (part := getattr(file, "read1", file.read)(START_BYTES)):
        start += part
    if not file.seekable():
        return start, io.BufferedReader(_Rewound(start, file))
    file.seek(-len(start), os.SEEK_CUR)
    return start, file


class _Rewound(io.RawIOBase):
    """A pipe with what was read from it in front."""

    def __init__(self, start: bytes, rest: BinaryIO) -> None:
        self._start = io.BytesIO(start)
        self._read = getattr(rest, "read1", rest.read)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        part = self._start.read(len(buffer)) or self._read(len(buffer))
        buffer[: len(part)] = part
        return len(part)


def _read(path: str, named: bool, search: Search) -> None:
    try:
        if path == STREAM:
            with open_input(path) as file:
                search.found.append(Found(path, inspect_file(file), named))
        elif named or is_sealed(path):
            search.found.append(Found(path, inspect_file(path), named))
        else:
            search.ignored += 1
    except (QkmsError, OSError) as error:
        search.fail(path, error)


def _walk(top: str, places: list[Path], search: Search) -> Iterator[str]:
    """Yields the regular files. Follows no symbolic link; one that leads out of all `places` is a failure."""
    for folder, folders, names in os.walk(top, onerror=lambda error: search.fail(error.filename, error)):
        folders.sort()
        for name in sorted(names) + folders:
            if TEMPORARY.fullmatch(name):
                continue
            path = Path(folder, name)
            try:
                mode = path.lstat().st_mode  # `is_file` would hide errors, and so files
            except OSError as error:
                search.fail(str(path), error)
                continue
            if stat.S_ISREG(mode):
                yield str(path)
            elif stat.S_ISLNK(mode) and _leads_elsewhere(path, places):
                search.links.append(str(path))
                search.fail(str(path), OSError("a symbolic link to another place; to include it, name it too"))


def _leads_elsewhere(link: Path, places: list[Path]) -> bool:
    """Whether encrypted files may be behind a link, outside `places`. A missing target may be unmounted."""
    target = Path(os.path.realpath(link))
    if any(map(target.is_relative_to, places)):
        return False
    try:
        mode = target.stat().st_mode
        return stat.S_ISDIR(mode) or (stat.S_ISREG(mode) and is_sealed(str(link)))
    except OSError:
        return True
