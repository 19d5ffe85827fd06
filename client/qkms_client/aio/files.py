"""Files of any size, encrypted in the age format under keys of the cluster."""

import secrets
from collections.abc import AsyncIterable, Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from qkms_client.age import files
from qkms_client.age.header import FILE_KEY_BYTES
from qkms_client.age.recipients import (
    AAD,
    MAX_RECIPIENTS,
    Attempts,
    Deadline,
    Recipient,
    build_stanza,
    combine_errors,
)
from qkms_client.aio.crypto import AsyncCryptoCalls
from qkms_client.consistency import linearizable
from qkms_client.errors import KeyNotFound, PermissionDenied, QkmsError, Retryable
from qkms_client.types import Encrypted, Key, Rewrapped, RewrappedFile, SealedFile
from qkms_client.types.names import key_name


class AsyncFileCalls(AsyncCryptoCalls):
    """Encrypts files locally, in the age format. The cluster sees only the file key, which it wraps or unwraps.

    `timeout` limits all calls to the cluster together, but not reading and writing. A stream needs only `read` or
    `write`, and may be raw or non-blocking. The client for asyncio also awaits asynchronous streams and callbacks,
    such as those of aiofiles, anyio, aiohttp and asyncio. The blocking client raises TypeError for them.
    A source may also yield its bytes in chunks, as the body of a web request does.
    """

    async def seal_file(
        self,
        key: str | Key | Sequence[str | Key],
        source: str | Path | BinaryIO | AsyncIterable[bytes],
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        armor: bool = False,
        done: Callable[[int], object] = files.ignore_progress,
        timeout: float | None = None,
    ) -> None:
        """Encrypts a file of any size, for `open_file` or `age -d -j qkms`.

        Args:
            key: One key, or up to 64. Each of them can decrypt the file alone.
            source: The path or binary stream to encrypt.
            target: A path, which is replaced once the file is complete, or a binary stream.
            context: Public pairs that the file is bound to. Decryption needs the same pairs.
            armor: Writes ASCII text instead of binary data.
            done: A function that gets the size of each finished chunk in bytes, to show progress.

        Raises:
            OSError: A file cannot be read or written.
            QkmsError: Any error of `encrypt`.

        Example:
            >>> await kms.seal_file("payments", "report.csv", "report.csv.age")
            >>> from pathlib import Path
            >>> Path("report.csv.age").read_bytes()[:21]
            b'age-encryption.org/v1'
        """
        names = list(dict.fromkeys(map(key_name, [key] if isinstance(key, str | Key) else key)))
        if not 1 <= len(names) <= MAX_RECIPIENTS:
            raise ValueError(f"a file is sealed under 1 to {MAX_RECIPIENTS} keys, not {len(names)}")
        file_key = secrets.token_bytes(FILE_KEY_BYTES)
        stanzas = []
        deadline = Deadline(self._choose_timeout(timeout))
        for name in names:
            wrapped = await self.encrypt(name, file_key, context=context, aad=AAD, timeout=deadline.left)
            stanzas.append(build_stanza(name, wrapped.ciphertext))
        await self._compute(files.encrypt_file, source, target, file_key, stanzas, armor, done)

    async def open_file(
        self,
        source: str | Path | BinaryIO | AsyncIterable[bytes],
        target: str | Path | BinaryIO,
        *,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], object] = files.ignore_progress,
        timeout: float | None = None,
    ) -> None:
        """Decrypts a file of `seal_file` or `age`, binary or armored, with any of its first 64 keys.

        Args:
            source: The path or binary stream of the encrypted file.
            target: A path, which is replaced only if the whole file is intact, or a binary stream. After an error,
                discard what was written to a stream.
            context: The pairs that were given for the encryption.
            done: A function that gets the size of each finished chunk in bytes, to show progress.

        Raises:
            FileRejected: The file is damaged, or is not encrypted for qkms.
            OSError: A file cannot be read or written.
            QkmsError: Any error of `decrypt`. If several keys fail, the message lists them all, and the error is
                the first for which a retry may help, or else the first.

        Example:
            >>> import io
            >>> await kms.seal_file("payments", io.BytesIO(b"42 EUR"), "total.age")
            >>> content = io.BytesIO()
            >>> await kms.open_file("total.age", content)
            >>> content.getvalue()
            b'42 EUR'
        """
        with closing(await self._compute(files.EncryptedFile, source)) as file:
            file_key = await self._unwrap_file_key(file.recipients, context, timeout)
            await self._compute(file.decrypt, target, file_key, done)

    async def inspect_file(self, source: str | Path | BinaryIO | AsyncIterable[bytes]) -> SealedFile:
        """Reads from a file's header which key versions can decrypt it. This makes no call to the cluster.

        Args:
            source: The path or binary stream of the encrypted file.

        Raises:
            FileRejected: The file has no valid header.
            OSError: A file cannot be read or written.
        """
        return await self._compute(files.inspect_file, source)

    async def rewrap_file(
        self,
        key: str | Key,
        source: str | Path | BinaryIO | AsyncIterable[bytes],
        target: str | Path | BinaryIO | None = None,
        *,
        to: str | Key | None = None,
        context: Mapping[str, str] | None = None,
        done: Callable[[int], object] = files.ignore_progress,
        timeout: float | None = None,
    ) -> RewrappedFile:
        """Moves an encrypted file to the primary version of its key, or to another key.

        The file's payload, its armor and its other recipients stay as they are. The caller needs `crypto.rewrap`,
        and also `crypto.decrypt`, because the header's MAC needs the file key.

        Args:
            key: The key that the file is encrypted under.
            source: The path or binary stream of the encrypted file.
            target: Where to write the result. By default, the file is replaced atomically, with the same owner,
                mode and time of modification, unless it is already under the primary version.
            to: The key that takes the place of `key`. The caller then needs `crypto.decrypt` on both keys, and
                `crypto.encrypt` on this one.
            context: The pairs that were given for the encryption.
            done: A function that gets the size of each finished chunk in bytes, to show progress.

        Raises:
            FileRejected: The file is damaged, or is not encrypted under `key`.
            OSError: A file cannot be read or written.
            QkmsError: Any error of `rewrap`.

        Example:
            >>> await kms.seal_file("payments", "report.csv", "report.csv.age")
            >>> rotation = await kms.rotate_key("payments")
            >>> moved = await kms.rewrap_file("payments", "report.csv.age")
            >>> moved.version
            2
        """
        old = key_name(key)
        new = key_name(key if to is None else to)
        in_place = target is None or await self._compute(files.is_same_path, source, target)
        with closing(await self._compute(files.EncryptedFile, source, in_place=in_place)) as file:
            named = {each.key for each in file.recipients}
            recipients = file.select(new if old not in named and new in named else old)  # it was moved before
            deadline = Deadline(self._choose_timeout(timeout))
            if old not in named and named != {new}:  # one of the file's other keys may be the one that was meant
                await self._require_key(old, deadline)
            results, kept = await self._rewrap_stanzas(recipients, new, context, deadline)
            changed = [each for each, result in results.items() if result.ciphertext != each.ciphertext]
            first = (changed or list(results))[0]
            if changed or not in_place:
                # From the new stanza, which proves that it opens the file before the old one is gone.
                opened = await self.decrypt(
                    new, results[first].ciphertext, context=context, aad=AAD, timeout=deadline.left
                )
                replaced = {each.index: build_stanza(new, results[each].ciphertext) for each in changed}
                await self._compute(file.rewrite, target, opened.plaintext, replaced, done)
            links = file.other_links if changed else 0
            return RewrappedFile(new, results[first].version, first.version, bool(changed), kept, links)

    def _choose_timeout(self, timeout: float | None) -> float:
        return self._shared.timeout if timeout is None else timeout

    async def _require_key(self, key: str, deadline: Deadline) -> None:
        """Raises if the key does not exist, or the caller may not decrypt with it. Needs no other permission."""
        try:
            await self.decrypt(key, b"\0", timeout=deadline.left)
        except QkmsError as error:
            if isinstance(error, KeyNotFound | PermissionDenied | Retryable):
                raise

    async def _unwrap_file_key(
        self, recipients: list[Recipient], context: Mapping[str, str] | None, timeout: float | None
    ) -> bytes:
        attempts = Attempts(recipients, self._choose_timeout(timeout))
        for each, seconds in attempts:
            try:
                opened = await self.decrypt(each.key, each.ciphertext, context=context, aad=AAD, timeout=seconds)
            except QkmsError as error:
                attempts.record(each, error)
            else:
                return opened.plaintext
        raise attempts.build_error()

    async def _rewrap_stanzas(
        self, recipients: list[Recipient], key: str, context: Mapping[str, str] | None, deadline: Deadline
    ) -> tuple[dict[Recipient, Rewrapped | Encrypted], tuple[str, ...]]:
        """Returns the new ciphertexts, and why the cluster refused the others. Raises if it refused all.

        Another cluster may have a key of the same name, so only a stanza that this one decrypts is replaced.
        """
        results: dict[Recipient, Rewrapped | Encrypted] = {}
        errors: dict[Recipient, QkmsError] = {}
        for each in recipients:
            try:
                results[each] = await self._rewrap_stanza(each, key, context, deadline)
            except Retryable:
                raise
            except QkmsError as error:
                errors[each] = error
        if not results:
            raise combine_errors(errors)
        return results, tuple(each.explain(error) for each, error in errors.items())

    async def _rewrap_stanza(
        self, old: Recipient, key: str, context: Mapping[str, str] | None, deadline: Deadline
    ) -> Rewrapped | Encrypted:
        """Linearizable: a node that has not seen a rotation would call the old version current."""
        latest = linearizable()
        if old.key == key:
            return await self.rewrap(
                key, old.ciphertext, context=context, aad=AAD, consistency=latest, timeout=deadline.left
            )
        opened = await self.decrypt(old.key, old.ciphertext, context=context, aad=AAD, timeout=deadline.left)
        return await self.encrypt(
            key, opened.plaintext, context=context, aad=AAD, consistency=latest, timeout=deadline.left
        )
