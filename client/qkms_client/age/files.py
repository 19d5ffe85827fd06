"""Encrypts, decrypts and rewraps whole files in the age format. A new file appears only once it is complete."""

import errno
import stat
from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO

from qkms.fs.blocking import wrap_source, wrap_target
from qkms_client.age.armor import ArmorWriter
from qkms_client.age.header import encode_header, read_header
from qkms_client.age.padding import PADDING, pad_beyond
from qkms_client.age.payload import Progress, copy_payload, decrypt_payload, encrypt_payload
from qkms_client.age.recipients import MAX_RECIPIENTS, Recipient, find_recipients, is_ours
from qkms_client.age.replacing import Original, keep_folder_time, open_replacement
from qkms_client.age.stanzas import Stanza
from qkms_client.errors import FileRejected
from qkms_client.types.files import FileRecipient, SealedFile

File = str | Path | BinaryIO
Source = File | Iterable[bytes] | AsyncIterable[bytes]


def ignore_progress(_: int) -> None:
    """Ignores the progress."""


def encrypt_file(
    source: Source, target: File, file_key: bytes, stanzas: Sequence[Stanza], armor: bool, done: Progress
) -> None:
    """Encrypts `source`. Raises OSError."""
    with _open_source(source) as plain, _open_target(target) as stream, _encode(stream, armor) as write:
        write(encode_header(stanzas, file_key))
        encrypt_payload(plain, write, file_key, done)


def inspect_file(source: Source) -> SealedFile:
    """Reads only the header. Raises OSError, FileRejected."""
    with _open_source(source) as stream:
        header, _ = read_header(stream)
    recipients = tuple(FileRecipient(each.key, each.version) for each in find_recipients(header.stanzas))
    others = tuple(stanza.args[0] for stanza in header.stanzas if not is_ours(stanza) and stanza.args != PADDING)
    return SealedFile(recipients, others, header.armored)


class EncryptedFile:
    """An encrypted file whose header has been read. Raises OSError, FileRejected.

    `in_place`: a rewrap will replace the file that the path `source` leads to.
    """

    def __init__(self, source: Source, *, in_place: bool = False) -> None:
        path = _resolve_regular_file(source) if in_place else None
        with ExitStack() as stack:
            stream = stack.enter_context(_open_source(path or source))
            self._original = None if path is None else Original(path, stream)
            self._header, self._payload = read_header(stream)
            self.recipients = find_recipients(self._header.stanzas)
            if not self.recipients:
                kinds = ", ".join(stanza.args[0][:32] for stanza in self._header.stanzas[:8])
                raise FileRejected(
                    f"no key of a cluster decrypts this file; it is for: {kinds or 'nobody'}; use age"
                )
            self._stack = stack.pop_all()

    @property
    def other_links(self) -> int:
        """The number of hard links that a rewrap in place leaves as they are."""
        return 0 if self._original is None else self._original.status.st_nlink - 1

    def select(self, key: str) -> list[Recipient]:
        """The stanzas with this key's name. Raises FileRejected if there is none, or too many."""
        found = [each for each in self.recipients if each.key == key]
        if not found:
            keys = ", ".join(dict.fromkeys(each.key for each in self.recipients[:8]))
            error = FileRejected(f"the file is not encrypted under {key}, but under {keys}")
            error.advice = "name one of the file's keys"
            raise error
        if len(found) > MAX_RECIPIENTS:
            raise FileRejected(f"the file has {len(found)} stanzas for {key}; the limit is {MAX_RECIPIENTS}")
        return found

    def decrypt(self, target: File, file_key: bytes, done: Progress) -> None:
        """Decrypts the content. Raises OSError, FileRejected; what a stream got by then must be discarded."""
        self._header.verify(file_key)
        with _open_target(target) as plain:
            decrypt_payload(self._payload, plain.write, file_key, done)

    def rewrite(
        self, target: File | None, file_key: bytes, replaced: Mapping[int, Stanza], done: Progress
    ) -> None:
        """Writes the file with other stanzas at these indexes, and the same payload. Raises as `decrypt` does.

        In place, the file keeps its time of modification, so that a job that keeps the latest backups keeps the
        right ones. Its size changes instead, so that `rsync` and `aws s3 sync` copy it again.
        """
        self._header.verify(file_key)
        stanzas = [replaced.get(index, stanza) for index, stanza in enumerate(self._header.stanzas)]
        if (original := self._original) is None:
            assert target is not None
            with _open_target(target) as stream:
                self._copy(stream, stanzas, file_key, done)
            return
        with keep_folder_time(original.path.parent), open_replacement(original.path, original) as stream:
            self._copy(stream, pad_beyond(stanzas, self._header.stanzas), file_key, done)
            if stream.tell() == original.status.st_size:  # armor has lost as many carriage returns as it has grown
                stream.write(b"\n")

    def _copy(self, stream: BinaryIO, stanzas: Sequence[Stanza], file_key: bytes, done: Progress) -> None:
        with _encode(stream, self._header.armored) as write:
            write(encode_header(stanzas, file_key))
            copy_payload(self._payload, write, file_key, done)

    def close(self) -> None:
        """Closes the file, unless it was given as a stream."""
        self._stack.close()


def is_same_path(source: Source, target: File) -> bool:
    """Whether both are paths, and lead to the same name."""
    paths = [Path(file).resolve() for file in (source, target) if isinstance(file, str | Path)]
    if len(paths) < 2:
        return False
    with suppress(OSError):  # macOS ignores the case of names, but `resolve` keeps it
        if paths[0].samefile(paths[1]) and paths[0].stat().st_nlink == 1:
            return True
    return paths[0] == paths[1]


def _resolve_regular_file(source: Source) -> Path:
    if not isinstance(source, str | Path):
        raise ValueError("a stream cannot be rewrapped in place; pass a target")
    if not stat.S_ISREG(Path(source).stat().st_mode):
        raise OSError(errno.EINVAL, "only a regular file can be rewrapped in place", str(source))
    return Path(source).resolve()


def _open_source(file: Source) -> AbstractContextManager[BinaryIO]:
    return Path(file).open("rb") if isinstance(file, str | Path) else nullcontext(wrap_source(file))


def _open_target(file: File) -> AbstractContextManager[BinaryIO]:
    return open_replacement(Path(file)) if isinstance(file, str | Path) else wrap_target(file)


@contextmanager
def _encode(stream: BinaryIO, armor: bool) -> Iterator[Callable[[bytes], object]]:
    """Yields a function that writes to the stream, in armor or as it is."""
    if not armor:
        yield stream.write
        return
    writer = ArmorWriter(stream)
    yield writer.write
    writer.finish()
