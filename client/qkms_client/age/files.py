"""Encrypts and decrypts whole files in the age format. A new file appears only once it is complete."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from qkms_client.age.payload import Progress, decrypt_payload, encrypt_payload, read_header
from qkms_client.age.stanzas import Stanza
from qkms_client.errors import FileRejected

STANZA = "qkms"
"""Type of the stanza with the file key, encrypted by a key of the cluster; its argument is the key's name."""
AAD = b"age-encryption.org/v1"
"""Additional authenticated data of that ciphertext: no other ciphertext of the key passes for a file key."""

File = str | Path | BinaryIO


def ignore_progress(_: int) -> None:
    """Ignores the progress."""


def encrypt_file(source: File, target: File, file_key: bytes, name: str, wrapped: bytes, done: Progress) -> None:
    """Encrypts `source`. `wrapped`: the file key, encrypted by the key `name`. Raises OSError."""
    with _open_source(source) as plain, _open_target(target) as encrypted:
        encrypt_payload(plain, encrypted, file_key, [Stanza((STANZA, name), wrapped)], done)


class EncryptedFile:
    """An encrypted file whose header has been read. Raises OSError, FileRejected."""

    def __init__(self, source: File) -> None:
        self._context = _open_source(source)
        self._source = self._context.__enter__()
        try:
            stanzas, self._covered, self._mac = read_header(self._source)
            ours = [stanza for stanza in stanzas if stanza.args[0] == STANZA and len(stanza.args) == 2]
            if not ours:
                kinds = ", ".join(stanza.args[0][:32] for stanza in stanzas[:8])
                raise FileRejected(f"no key of a cluster decrypts this file; it is for: {kinds or 'nobody'}")
        except BaseException:
            self.close()
            raise
        self.name, self.wrapped = ours[0].args[1], ours[0].body

    def write(self, target: File, file_key: bytes, done: Progress) -> None:
        """Decrypts the content. Raises OSError, FileRejected; what a stream got by then must be discarded."""
        with _open_target(target) as plain:
            decrypt_payload(self._source, plain, file_key, self._covered, self._mac, done)

    def close(self) -> None:
        """Closes the file, unless it was given as a stream."""
        self._context.__exit__(None, None, None)


@contextmanager
def _open_source(file: File) -> Iterator[BinaryIO]:
    if isinstance(file, str | Path):
        with Path(file).open("rb") as stream:
            yield stream
    else:
        yield file


@contextmanager
def _open_target(file: File) -> Iterator[BinaryIO]:
    """Writes to a temporary file beside `file`, which replaces it at the end."""
    if not isinstance(file, str | Path):
        yield file
        return
    target = Path(file)
    temporary = target.with_name(f".{target.name}.{secrets.token_hex(4)}")
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as stream:
            yield stream
            stream.flush()
            os.fsync(stream.fileno())
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
