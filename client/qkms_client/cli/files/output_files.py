"""Writes results to stdout, or to new files that appear complete or not at all.

Files are created under temporary names before anything is sent, with mode 0600 because they may hold a
secret, and with space reserved for a small result. An existing file is replaced only on request.

A terminal gets only text. It turns each line feed into two bytes, so `ssh -t HOST qkms ... > FILE` would save
damaged binary data, and still exit with 0.
"""

import base64
import codecs
import errno
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Self

import click

from qkms import system
from qkms.cli.exits import stdout_is_closed
from qkms.cli.parameters import STREAM as STREAM
from qkms.fs import lookup
from qkms.fs.secret_folders import hide_from_git
from qkms.fs.targets import resolve_target

_ROOM_BYTES = 4096
_NOT_IN_TEXT = re.compile(r"[\x00-\x06\x0e-\x1a\x1c-\x1f\udc80-\udcff]")
"""Control characters other than those for layout and colour, and what bytes decode to that are not UTF-8."""


class Output:
    """Writes one result to stdout: as raw bytes, or `encoded` as a line of base64."""

    def __init__(self, *, encoded: bool) -> None:
        self._encoded = encoded
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")

    def write(self, data: bytes) -> None:
        """Writes a part of the result, or all of it if it is encoded.

        Raises OSError, and click.UsageError if a terminal would get anything but text.
        """
        self._write(base64.b64encode(data) + b"\n" if self._encoded else data)

    def _write(self, data: bytes) -> None:
        if stdout_is_closed():
            raise OSError(errno.EBADF, "stdout is closed")
        if sys.stdout.isatty() and _NOT_IN_TEXT.search(self._decoder.decode(data)):
            raise refuse_terminal()
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


class FileOutput(Output):
    """Writes one result to a file under a temporary name; `target` is its final name."""

    def __init__(self, target: Path, *, encoded: bool, replace: bool = False) -> None:
        super().__init__(encoded=encoded)
        self._replace = replace
        self.target = target
        self._size = 0
        try:
            self._temporary = target.with_name(f".qkms-{os.urandom(8).hex()}")
            if not replace and lookup.exists(target, follow_symlinks=False):
                raise click.UsageError(f"{target} already exists; choose another file")
            # Created with its final mode: with a later chmod, others could read the file until then.
            self._descriptor = system.create_file(self._temporary)
        except (OSError, ValueError) as error:
            raise click.UsageError(f"cannot write {target}: {_why(error)}") from None
        try:
            _reserve(self._descriptor)
        except OSError as error:
            self.discard()
            raise click.UsageError(f"cannot write {target}: {_why(error)}") from None

    def _write(self, data: bytes) -> None:
        view = memoryview(data)
        try:
            while view:
                format_line = os.write(self._descriptor, view)
                self._size = self._size + format_line
                view = view[format_line:]
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self.target)) from None

    def finish(self) -> None:
        """Flushes the content to disk. Raises OSError."""
        try:
            os.ftruncate(self._descriptor, self._size)
            system.sync(self._descriptor)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self.target)) from None

    def publish(self) -> None:
        """Gives the file its final name. Raises OSError, FileExistsError if the name is taken."""
        if self._replace:
            system.replace(self._temporary, self.target)
        else:
            self._link()
        _sync(self.target.parent)

    def _link(self) -> None:
        try:
            os.link(self._temporary, self.target)
        except FileExistsError:
            raise FileExistsError(errno.EEXIST, "already exists", str(self.target)) from None
        except OSError:  # file systems without hard links, such as FAT
            os.close(os.open(self.target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
            system.replace(self._temporary, self.target)

    def discard(self) -> None:
        """Closes the file and removes its temporary name."""
        with suppress(OSError):
            os.close(self._descriptor)
        with suppress(OSError):
            self._temporary.unlink(missing_ok=True)


class Outputs:
    """The outputs of one command. At the end of the block all files appear; after an error, none does."""

    def __init__(self) -> None:
        self._files: list[FileOutput] = []

    def open(self, target: str | Path, *, encoded: bool = False, may_be_text: bool = False) -> Output:
        """Returns stdout for "-", else a new file. Raises click.UsageError if it exists or cannot be created.

        A terminal is refused at once, unless the result is `encoded` or what stdout gets `may_be_text`.
        """
        if goes_to_terminal(target) and not encoded and not may_be_text:
            offered = [name for each in click.get_current_context().command.params for name in each.opts]
            raise refuse_terminal(*(f"add {name}" for name in ("--base64", "--armor") if name in offered))
        return Output(encoded=encoded) if target == STREAM else self.file(Path(target), encoded=encoded)

    def named(self, **targets: str | None) -> dict[str, Output]:
        """Opens an output for each result whose target is not None. Raises click.UsageError."""
        if list(targets.values()).count(STREAM) > 1:
            raise click.UsageError("only one result can go to stdout (-); name a file for the other")
        return {name: self.open(target) for name, target in targets.items() if target is not None}

    def file(self, target: Path, *, encoded: bool = False, replace: bool = False) -> FileOutput:
        """Creates a new file. Raises click.UsageError if it cannot be created, or exists without `replace`."""
        if target in [other.target for other in self._files]:
            raise click.UsageError(f"{target} is given for two results; choose a different file for one of them")
        made = FileOutput(resolve_target(target) if replace else target, encoded=encoded, replace=replace)
        self._files.append(made)
        return made

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        published: list[FileOutput] = []
        try:
            if kind is None:
                for file in self._files:
                    file.finish()
                for file in self._files:
                    file.publish()
                    published.append(file)
        except BaseException:
            for file in published:
                file.target.unlink(missing_ok=True)
            raise
        finally:
            for file in self._files:
                file.discard()


def goes_to_terminal(target: str | Path) -> bool:
    """Whether a result goes to a terminal. Under `ssh -t`, whatever is printed on stderr then ends up in it."""
    return target == STREAM and sys.stdout.isatty()


def refuse_terminal(*remedies: str) -> click.UsageError:
    """Returns the error for a result that a terminal would change."""
    advice = ", ".join([*remedies, "name an output file"])
    return click.UsageError(
        f"stdout is a terminal, which would damage binary data and line ends; {advice} or redirect stdout. "
        "With ssh, docker or kubectl, omit -t"
    )


@contextmanager
def new_folder(target: Path) -> Iterator[Path]:
    """Yields a temporary folder that becomes `target`, or is removed after an error. Raises click.UsageError.

    If the folder gets a private key, or a profile beside which its owner will put one, git ignores it.
    """
    try:
        if lookup.exists(target, follow_symlinks=False):
            raise FileExistsError(errno.EEXIST, "File exists")
        temporary = target.with_name(f".qkms-{os.urandom(8).hex()}")
        system.create_folder(temporary)
    except OSError as error:
        raise click.UsageError(f"cannot create {target}: {error.strerror}; choose a new folder") from None
    try:
        yield temporary
        if lookup.list_folder(temporary, "*.key") or lookup.exists(temporary / "profile.toml"):
            hide_from_git(temporary)
        system.replace(temporary, target)
        _sync(target.parent)
    except BaseException:
        shutil.rmtree(temporary, ignore_errors=True)
        raise


def replace_file(target: Path, text: str) -> None:
    """Replaces the content of a file atomically. Raises OSError."""
    target = resolve_target(target)
    temporary = target.with_name(f".qkms-{os.urandom(8).hex()}")
    try:
        temporary.write_text(text, encoding="utf-8", newline="\n")
        system.replace(temporary, target)
    except OSError as error:
        temporary.unlink(missing_ok=True)
        raise OSError(error.errno, error.strerror, str(target)) from None


def _reserve(descriptor: int) -> None:
    """Reserves space for a small result, so that a full disk is reported before anything is sent."""
    try:
        system.reserve(descriptor, _ROOM_BYTES)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise


def _sync(folder: Path) -> None:
    with suppress(OSError):  # some file systems cannot; the content itself is already on disk
        system.sync_folder(folder)


def _why(error: OSError | ValueError) -> str:
    return error.strerror or "" if isinstance(error, OSError) else "not a valid file name"
