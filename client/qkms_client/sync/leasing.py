"""Leased keys: encryption and decryption in this process, in the format of the cluster."""

# Generated from aio/leasing.py by `make sync-client`: edit that file.
import secrets
import time
from collections.abc import Mapping
from contextlib import suppress

from qkms import errors as c
from qkms.crypto import ciphertext as wire
from qkms.v1.crypto_pb2 import LeaseKeyResponse
from qkms_client import errors as e
from qkms_client.batch import Item
from qkms_client.codec.names import key_name
from qkms_client.flows import leasing as flows
from qkms_client.lease_book import Context, Lease, LeaseBook, Uses, context_of
from qkms_client.sync.batch import BatchCalls
from qkms_client.sync.crypto import CryptoCalls
from qkms_client.transport.retry import Verdict, verdict
from qkms_client.types import Encrypted, Grade, Key
from qkms_client.types.arguments import Octets, checked_calls
from qkms_client.types.secret import Decrypted

MAX_BYTES = 65_536
RENEWAL_S = 5.0
REPORT_S = 1.0
"""Time for the last report, while the client is being closed."""


class LeaseCalls(CryptoCalls, BatchCalls):
    """Lends keys to this process."""

    _leases: LeaseBook | None = None

    def leased_key(self, key: str | Key) -> "LeasedKey":
        """Returns a key that this process uses itself while the cluster lends it, far faster than by calls.

        The key must have `allow_leases`, and the caller needs `crypto.lease` besides `crypto.encrypt` and
        `crypto.decrypt`. Otherwise, and whenever no lease can be had, its methods call the cluster. A revoked key
        or right ends here within the key's `max_staleness`.
        """
        if self._leases is None:
            self._leases = LeaseBook()
        return LeasedKey(self, self._leases, key_name(key))

    def close(self) -> None:
        """Drops leased keys, ends all calls and watches, and closes all connections."""
        self._settled(REPORT_S)
        used = self._leases.clear() if self._leases is not None else []
        if used:
            with suppress(e.QkmsError):
                self.batch([_renewal(*each) for each in used], timeout=REPORT_S)
        super().close()


@checked_calls
class LeasedKey:
    """A key that this process uses itself. Create it with `leased_key`.

    Every context is leased separately: put values that differ from call to call into `aad` instead.
    """

    def __init__(self, client: LeaseCalls, leases: LeaseBook, name: str) -> None:
        self._client = client
        self._leases = leases
        self.name = name

    def encrypt(
        self, plaintext: Octets, *, context: Mapping[str, str] | None = None, aad: Octets = b""
    ) -> Encrypted:
        """As the client's `encrypt`; either can decrypt what the other encrypted."""
        if len(plaintext) > MAX_BYTES:
            raise e.PlaintextTooLarge(
                f"plaintext is {len(plaintext)} bytes, the limit is {MAX_BYTES}",
                metadata={"limit": str(MAX_BYTES)},
            )
        begun = time.monotonic()
        lease = self._lease(0, context_of(context), begun)
        if lease is None:
            return self._client.encrypt(self.name, plaintext, context=context, aad=aad, timeout=self._left(begun))
        r = secrets.token_bytes(wire.RANDOM_BYTES)
        sealed = lease.cipher.seal(lease.version, bytes(plaintext), bytes(aad), r)
        return Encrypted(sealed, lease.version, lease.grade)

    def decrypt(
        self, ciphertext: Octets | Encrypted, *, context: Mapping[str, str] | None = None, aad: Octets = b""
    ) -> Decrypted:
        """As the client's `decrypt`."""
        sealed = ciphertext.ciphertext if isinstance(ciphertext, Encrypted) else bytes(ciphertext)
        begun = time.monotonic()
        try:
            version = wire.ciphertext_version(sealed)
            lease = self._lease(version, context_of(context), begun)
            if lease is None:
                return self._client.decrypt(self.name, sealed, context=context, aad=aad, timeout=self._left(begun))
            return Decrypted(lease.cipher.open(sealed, bytes(aad)), version)
        except c.CiphertextMalformed as error:
            raise e.CiphertextMalformed(f"ciphertext {error}") from None
        except c.CiphertextRejected:
            raise e.CiphertextRejected(
                "ciphertext does not verify: it was altered, or key, context or authenticated data are wrong"
            ) from None

    def _left(self, begun: float) -> float:
        """The rest of the time limit of a call that began then."""
        return begun + self._client.profile.timeout_s - time.monotonic()

    def _lease(self, version: int, context: Context, now: float) -> Lease | None:
        """The lease for a version (0: the one to encrypt with); None if the cluster must be called."""
        due = self._leases.due(now)
        if due:
            # Half of their time is left, so no caller waits for the answer.
            self._client._aside(lambda: self._renew(due, now))
        lease = self._leases.use(self.name, context, version, now)
        if lease is not None or self._leases.barred(self.name, now):
            return lease
        half = self._client.profile.timeout_s / 2  # The rest is for the call that follows a failure.
        try:
            answer = self._client._run(flows.lease(self._client._rules, self.name, version, context, half))
        except e.QkmsError:
            # The call that follows names the reason, if it concerns the caller.
            self._leases.bar(self.name, now)
            return None
        self._leases.add(_build_lease(self.name, context, answer, now))
        return self._leases.use(self.name, context, version, time.monotonic())

    def _renew(self, due: list[tuple[Lease, Uses]], begun: float) -> None:
        answers: list[LeaseKeyResponse | e.QkmsError]
        try:
            answers = self._client.batch([_renewal(*each) for each in due], timeout=RENEWAL_S)
        except e.QkmsError as error:
            answers = [error] * len(due)
        for (lease, uses), answer in zip(due, answers, strict=True):
            if isinstance(answer, e.QkmsError):
                if verdict(answer) is Verdict.REFUSED:
                    self._leases.drop(lease)
                else:
                    self._leases.not_reported(lease, uses)
            elif answer.key:
                self._leases.add(_build_lease(lease.name, lease.context, answer, begun))
            else:
                # A node of 0.1.0 has not compared the material: the lease ends, and the next use fetches the key.
                confirmed = answer.check_value == lease.check_value
                lifetime = answer.lifetime.ToMilliseconds() / 1000 if confirmed else 0.0
                self._leases.renewed(lease, answer.primary_version, begun, lifetime)


def _build_lease(name: str, context: Context, answer: LeaseKeyResponse, begun: float) -> Lease:
    lease = Lease(
        name,
        context,
        answer.version,
        Grade(answer.grade),
        wire.Cipher(answer.key),
        answer.primary_version,
        begun,
        begun,
        check_value=answer.check_value,
    )
    lease.extend(begun, answer.lifetime.ToMilliseconds() / 1000)
    return lease


def _renewal(lease: Lease, uses: Uses) -> Item[LeaseKeyResponse]:
    return Item(lambda rules, timeout: flows.renew(rules, lease, uses, timeout))
