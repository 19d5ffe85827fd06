"""Files of any size, encrypted in the age format under a key of the cluster."""

import secrets
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import BinaryIO

from qkms_client.age import files
from qkms_client.age.payload import FILE_KEY_BYTES
from qkms_client.aio.crypto import AsyncCryptoCalls
from qkms_client.types import Key
from qkms_client.types.names import key_name


class AsyncFileCalls(AsyncCryptoCalls):
    """Encrypts files locally, in the age format. The cluster sees only the file key, which it wraps or unwraps."""

    async def seal_file(
        self,
        key: str | Key,
        source: str | Path | BinaryIO,
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], None] = files.ignore_progress,
        timeout: float | None = None,
    ) -> None:
        """Encrypts a file of any size, for `open_file` or `age -d -j qkms`.

        `done` is called with the size of each chunk in bytes. A path in `target` is replaced once the file is
        complete. Raises the same errors as `encrypt`, and OSError.
        """
        file_key = secrets.token_bytes(FILE_KEY_BYTES)
        wrapped = await self.encrypt(key, file_key, context=context, aad=files.AAD, timeout=timeout)
        await self._compute(files.encrypt_file, source, target, file_key, key_name(key), wrapped.ciphertext, done)

    async def open_file(
        self,
        source: str | Path | BinaryIO,
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], None] = files.ignore_progress,
        timeout: float | None = None,
    ) -> None:
        """Decrypts a file that `seal_file` or `age` encrypted. The file names its key.

        A path in `target` is replaced only if the whole file is intact. After an error, discard what was written
        to a stream. Raises FileRejected, the same errors as `decrypt`, and OSError.
        """
        file = await self._compute(files.EncryptedFile, source)
        try:
            file_key = await self.decrypt(file.name, file.wrapped, context=context, aad=files.AAD, timeout=timeout)
            await self._compute(file.write, target, file_key.plaintext, done)
        finally:
            file.close()
