"""Files of any size, encrypted in the age format under a key of the cluster."""

# Generated from aio/files.py by `make sync-client`: edit that file.
import secrets
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import BinaryIO

from qkms_client.age import files
from qkms_client.age.payload import FILE_KEY_BYTES
from qkms_client.codec.names import key_name
from qkms_client.sync.crypto import CryptoCalls
from qkms_client.types import Key


class FileCalls(CryptoCalls):
    """Encrypts files here; only the file's own key travels to the cluster, which encrypts or decrypts it."""

    def seal_file(
        self,
        key: str | Key,
        source: str | Path | BinaryIO,
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], None] = files.unwatched,
        timeout: float | None = None,
    ) -> None:
        """Encrypts a file of any size, for `open_file` or `age -d -j qkms`.

        `done` gets the number of bytes after each part. A path in `target` is replaced once the file is complete.
        Raises the same errors as `encrypt`, and OSError.
        """
        file_key = secrets.token_bytes(FILE_KEY_BYTES)
        wrapped = self.encrypt(key, file_key, context=context, aad=files.AAD, timeout=timeout)
        sealed = wrapped.ciphertext
        self._compute(files.seal_file, source, target, file_key, key_name(key), sealed, done)

    def open_file(
        self,
        source: str | Path | BinaryIO,
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], None] = files.unwatched,
        timeout: float | None = None,
    ) -> None:
        """Decrypts a file that `seal_file` or `age` encrypted. The file names its key.

        A path in `target` is replaced only if the whole file is intact. What a stream got must be discarded after
        an error. Raises FileRejected, the same errors as `decrypt`, and OSError.
        """
        sealed = self._compute(files.SealedFile, source)
        try:
            opened = self.decrypt(sealed.name, sealed.wrapped, context=context, aad=files.AAD, timeout=timeout)
            self._compute(sealed.write, target, opened.plaintext, done)
        finally:
            sealed.close()
