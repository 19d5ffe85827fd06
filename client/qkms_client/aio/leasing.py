"""Leased keys: encryption and decryption in this process, in the format of the cluster."""

import secrets
import time
from collections.abc import Mapping
from contextlib import suppress

from qkms import errors as c
from qkms.crypto import ciphertext as wire
from qkms.v1.crypto_pb2 import LeaseKeyResponse
from qkms_client import errors as e
from qkms_client.aio.batch import AsyncBatchCalls
from qkms_client.aio.crypto import AsyncCryptoCalls
from qkms_client.batch import Item
from qkms_client.flows import crypto as flows
from qkms_client.lease_book import Context, Lease, LeaseBook, Uses, context_of
from qkms_client.transport.retry import Verdict, verdict
from qkms_client.types import Encrypted, Grade, Key
from qkms_client.types.arguments import Octets, checked_calls
from qkms_client.types.names import key_name
from qkms_client.types.secret import Decrypted

MAX_BYTES = 65_536
RENEWAL_S = 5.0
REPORT_S = 1.0
"""Time for the last report, while the client is being closed."""


class AsyncLeaseCalls(AsyncCryptoCalls, AsyncBatchCalls):
    """Leases keys for encryption and decryption in this process."""

    _leases: LeaseBook | None = None

    def leased_key(self, key: str | Key) -> "AsyncLeasedKey":
        """Returns a key that encrypts and decrypts in this process under a lease, far faster than a call to a
        node.

        The key must have `allow_leases`, and the caller needs `crypto.lease` besides `crypto.encrypt` and
        `crypto.decrypt`. Otherwise, and whenever no lease is available, its methods call the cluster. Revoking the
        key or the permission ends the lease within the key's `max_staleness`.
        """
        if self._leases is None:
            self._leases = LeaseBook()
        return AsyncLeasedKey(self, self._leases, key_name(key))

    async def close(self) -> None:
        """Drops leased keys, ends all calls and watches, and closes all connections."""
        await self._wait_for_background(REPORT_S)
        used = self._leases.clear() if self._leases is not None else []
        if used:
            with suppress(e.QkmsError):
                await self.batch([_renewal(*each) for each in used], timeout=REPORT_S)
        await super().close()


@checked_calls
class AsyncLeasedKey:
    """A leased key, which encrypts and decrypts in this process. Create it with `leased_key`.

    Every context is leased separately: put values that differ from call to call into `aad` instead.
    """

    def __init__(self, client: AsyncLeaseCalls, leases: LeaseBook, name: str) -> None:
        self._client = client
        self._leases = leases
        self.name = name

    async def encrypt(
        self, plaintext: Octets, *, context: Mapping[str, str] | None = None, aad: Octets = b""
    ) -> Encrypted:
        """Encrypts up to 65,536 bytes like `Client.encrypt`, in the same ciphertext format."""
        if len(plaintext) > MAX_BYTES:
            raise e.PlaintextTooLarge(
                f"plaintext is {len(plaintext)} bytes, the limit is {MAX_BYTES}",
                metadata={"limit": str(MAX_BYTES)},
            )
        begun = time.monotonic()
        lease = await self._lease(0, context_of(context), begun)
        if lease is None:
            return await self._client.encrypt(
                self.name, plaintext, context=context, aad=aad, timeout=self._remaining(begun)
            )
        r = secrets.token_bytes(wire.RANDOM_BYTES)
        data = lease.cipher.encrypt(lease.version, bytes(plaintext), bytes(aad), r)
        return Encrypted(data, lease.version, lease.grade)

    async def decrypt(
        self, ciphertext: Octets | Encrypted, *, context: Mapping[str, str] | None = None, aad: Octets = b""
    ) -> Decrypted:
        """Decrypts a ciphertext of this class or of `Client.encrypt`. Raises the errors of `Client.decrypt`."""
        data = ciphertext.ciphertext if isinstance(ciphertext, Encrypted) else bytes(ciphertext)
        begun = time.monotonic()
        try:
            version = wire.ciphertext_version(data)
            lease = await self._lease(version, context_of(context), begun)
            if lease is None:
                return await self._client.decrypt(
                    self.name, data, context=context, aad=aad, timeout=self._remaining(begun)
                )
            return Decrypted(lease.cipher.decrypt(data, bytes(aad)), version)
        except c.CiphertextMalformed as error:
            raise e.CiphertextMalformed(f"ciphertext {error}") from None
        except c.CiphertextRejected:
            raise e.CiphertextRejected(
                "ciphertext does not verify: it was altered, or key, context or authenticated data are wrong"
            ) from None

    def _remaining(self, begun: float) -> float:
        """The rest of the time limit of a call that began then."""
        return begun + self._client.profile.timeout_s - time.monotonic()

    async def _lease(self, version: int, context: Context, now: float) -> Lease | None:
        """The lease for a version (0: the one to encrypt with); None if the cluster must be called."""
        self._leases.follow(self._client.history)
        due = self._leases.due(now)
        if due:
            # Half of their time is left, so no caller waits for the response.
            self._client._run_in_background(lambda: self._renew(due, now))
        lease = self._leases.use(self.name, context, version, now)
        if lease is not None or self._leases.barred(self.name, now):
            return lease
        half = self._client.profile.timeout_s / 2  # The rest is for the call that follows a failure.
        try:
            response = await self._client._run(flows.lease(self._client._rules, self.name, version, context, half))
        except e.QkmsError:
            # The call that follows names the reason, if it concerns the caller.
            self._leases.bar(self.name, now)
            return None
        self._leases.add(_build_lease(self.name, context, response, now))
        return self._leases.use(self.name, context, version, time.monotonic())

    async def _renew(self, due: list[tuple[Lease, Uses]], begun: float) -> None:
        responses: list[LeaseKeyResponse | e.QkmsError]
        try:
            responses = await self._client.batch([_renewal(*each) for each in due], timeout=RENEWAL_S)
        except e.QkmsError as error:
            responses = [error] * len(due)
        for (lease, uses), response in zip(due, responses, strict=True):
            if isinstance(response, e.QkmsError):
                if verdict(response) is Verdict.REFUSED:
                    self._leases.drop(lease)
                else:
                    self._leases.not_reported(lease, uses)
            elif response.key:
                self._leases.add(_build_lease(lease.name, lease.context, response, begun))
            else:
                # A node of 0.1.0 has not compared the material: the lease ends, and the next use fetches the key.
                confirmed = response.check_value == lease.check_value
                lifetime = response.lifetime.ToMilliseconds() / 1000 if confirmed else 0.0
                self._leases.renewed(lease, response.primary_version, begun, lifetime)


def _build_lease(name: str, context: Context, response: LeaseKeyResponse, begun: float) -> Lease:
    lease = Lease(
        name,
        context,
        response.version,
        Grade(response.grade),
        wire.Cipher(response.key),
        response.primary_version,
        begun,
        begun,
        check_value=response.check_value,
        history=response.header.history,
    )
    lease.extend(begun, response.lifetime.ToMilliseconds() / 1000)
    return lease


def _renewal(lease: Lease, uses: Uses) -> Item[LeaseKeyResponse]:
    return Item(lambda rules, timeout: flows.renew(rules, lease, uses, timeout))
