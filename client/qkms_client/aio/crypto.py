"""CryptoService: encryption, data keys, derived keys and random bytes."""

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import aclosing

from qkms_client.aio.runner import AsyncRunner
from qkms_client.consistency import Consistency
from qkms_client.flows.crypto import encryption as flows
from qkms_client.types import Encrypted, Key, Rewrapped
from qkms_client.types.arguments import Octets
from qkms_client.types.secret import DataKey, Decrypted, DerivedKey


class AsyncCryptoCalls(AsyncRunner):
    """Encryption, data keys, derived keys and random bytes."""

    async def encrypt(
        self,
        key: str | Key,
        plaintext: Octets,
        *,
        context: Mapping[str, str] | None = None,
        aad: Octets = b"",
        consistency: Consistency | None = None,
        timeout: float | None = None,
        correlation_id: str = "",
    ) -> Encrypted:
        """Encrypts data with the key's primary version.

        Args:
            plaintext: At most 65,536 bytes. For more, use `generate_data_key` or `seal_file`.
            context: Public pairs that the ciphertext is bound to, such as a tenant. Decryption needs the same
                pairs.
            aad: Public bytes that are authenticated but not encrypted, such as a row's id. Decryption needs the
                same bytes.
            correlation_id: Your own id for this call, which becomes the request id in its audit record. It is used
                if it has up to 80 letters, digits, dots, underscores and hyphens.

        Returns:
            The `ciphertext` to store, with the `version` and `grade` that protect it.

        Raises:
            KeyNotFound: The key does not exist.
            PlaintextTooLarge: The plaintext exceeds the limit.
            VersionDisabled: The primary version is disabled.

        Example:
            >>> encrypted = await kms.encrypt("payments", b"4111", context={"tenant": "acme"})
            >>> decrypted = await kms.decrypt("payments", encrypted, context={"tenant": "acme"})
            >>> decrypted.plaintext
            b'4111'
        """
        return await self._run(
            flows.encrypt(self._shared, key, plaintext, context, aad, consistency, correlation_id, timeout)
        )

    async def decrypt(
        self,
        key: str | Key,
        ciphertext: Octets | Encrypted,
        *,
        version: int | None = None,
        context: Mapping[str, str] | None = None,
        aad: Octets = b"",
        consistency: Consistency | None = None,
        timeout: float | None = None,
        correlation_id: str = "",
    ) -> Decrypted:
        """Decrypts a ciphertext of `encrypt` or `generate_data_key`.

        Args:
            ciphertext: The stored bytes, or the result of `encrypt`.
            version: The version that encrypted. Only the bytes of an RSA-OAEP ciphertext need it, because all
                others name their version.
            context: The pairs that were given for the encryption.
            aad: The bytes that were given for the encryption.
            correlation_id: Your own id for this call, which becomes the request id in its audit record. It is used
                if it has up to 80 letters, digits, dots, underscores and hyphens.

        Raises:
            CiphertextMalformed: The bytes do not have the form of a ciphertext.
            CiphertextRejected: The ciphertext was altered, or the key, the context or `aad` is wrong.
            VersionDisabled: The version is disabled.
            VersionDestroyed: The version has been destroyed.

        Example:
            >>> encrypted = await kms.encrypt("payments", b"4111", aad=b"row 7")
            >>> decrypted = await kms.decrypt("payments", encrypted.ciphertext, aad=b"row 7")
            >>> decrypted.plaintext, decrypted.version
            (b'4111', 1)
        """
        return await self._run(
            flows.decrypt(
                self._shared, key, ciphertext, version, context, aad, consistency, correlation_id, timeout
            )
        )

    async def rewrap(
        self,
        key: str | Key,
        ciphertext: Octets | Encrypted,
        *,
        context: Mapping[str, str] | None = None,
        aad: Octets = b"",
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Rewrapped:
        """Encrypts a ciphertext again with the primary version. The plaintext never leaves the node.

        A ciphertext that already uses that version is returned unchanged. A quorum confirms which version is
        primary, unless you pass a weaker `consistency`.

        Args:
            ciphertext: The stored bytes, or the result of `encrypt`.
            context: The pairs that were given for the encryption.
            aad: The bytes that were given for the encryption.

        Raises:
            CiphertextMalformed: The bytes do not have the form of a ciphertext.
            CiphertextRejected: The ciphertext was altered, or the key, the context or `aad` is wrong.
            VersionDisabled: The version is disabled.
            VersionDestroyed: The version has been destroyed.

        Example:
            >>> old = await kms.encrypt("payments", b"4111")
            >>> rotation = await kms.rotate_key("payments")
            >>> new = await kms.rewrap("payments", old)
            >>> new.source_version, new.version
            (1, 2)
        """
        return await self._run(flows.rewrap(self._shared, key, ciphertext, context, aad, consistency, timeout))

    async def rewrap_all(
        self,
        key: str | Key,
        ciphertexts: Iterable[Octets | Encrypted],
        *,
        context: Mapping[str, str] | None = None,
        aad: Octets = b"",
        in_flight: int = 8,
        timeout: float | None = None,
    ) -> AsyncIterator[Rewrapped]:
        """Rewraps many ciphertexts that have the same context, and yields the results in order.

        Args:
            ciphertexts: Any iterable. The client takes no more from it than are in flight.
            context: The pairs that were given for the encryption.
            aad: The bytes that were given for the encryption.
            in_flight: The number of concurrent calls. `timeout` applies to each.

        Raises:
            QkmsError: The first error of `rewrap`. All results before it have been yielded, so you can continue
                from there.

        Example:
            >>> stored = [await kms.encrypt("payments", card) for card in (b"4111", b"5500")]
            >>> rotation = await kms.rotate_key("payments")
            >>> [new.version async for new in kms.rewrap_all("payments", stored)]
            [2, 2]
        """

        async def one(ciphertext: Octets | Encrypted) -> Rewrapped:
            return await self.rewrap(key, ciphertext, context=context, aad=aad, timeout=timeout)

        async with aclosing(self._in_order(one, ciphertexts, in_flight)) as results:
            async for result in results:
                yield result

    async def generate_data_key(
        self,
        key: str | Key,
        *,
        context: Mapping[str, str] | None = None,
        without_plaintext: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> DataKey:
        """Returns a new data key of 32 bytes, both in clear and encrypted.

        Encrypt your data with its `plaintext`, and store its `ciphertext` beside the data. `decrypt` recovers the
        data key.

        Args:
            context: Public pairs that the encrypted data key is bound to. Decryption needs the same pairs.
            without_plaintext: Returns only the encrypted form, for use at a later time.

        Raises:
            KeyNotFound: The key does not exist.
            VersionDisabled: The version is disabled.

        Example:
            >>> data_key = await kms.generate_data_key("payments")
            >>> recovered = await kms.decrypt("payments", data_key.ciphertext)
            >>> recovered.plaintext == data_key.plaintext
            True
        """
        return await self._run(
            flows.generate_data_key(self._shared, key, context, without_plaintext, consistency, timeout)
        )

    async def derive_key(
        self,
        key: str | Key,
        context: Mapping[str, str],
        *,
        version: int | None = None,
        length: int = 32,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> DerivedKey:
        """Derives a key. The same version, context and length always give the same result.

        Args:
            context: At least one pair that says what the derived key is for.
            version: By default, the primary version. Store the result's version to derive the same key after a
                rotation.
            length: From 16 to 1,024 bytes.

        Raises:
            KeyNotFound: The key does not exist.
            VersionDisabled: The version is disabled.
            InvalidField: An argument is invalid; the error names it.

        Example:
            >>> first = await kms.derive_key("payments", {"tenant": "acme"})
            >>> again = await kms.derive_key("payments", {"tenant": "acme"}, version=first.version)
            >>> first.key == again.key
            True
        """
        return await self._run(flows.derive_key(self._shared, key, context, version, length, consistency, timeout))

    async def random_bytes(self, length: int, *, timeout: float | None = None) -> bytes:
        """Returns random bytes from the operating system of a node.

        Args:
            length: From 1 to 65,536 bytes.

        Raises:
            InvalidField: The length is out of range.

        Example:
            >>> len(await kms.random_bytes(16))
            16
        """
        return await self._run(flows.random_bytes(self._shared, length, timeout))
