"""The keys with which the plugin encrypts, each itself encrypted by the cluster.

An API server makes few calls, but it needs a response when it starts, even while the cluster is unavailable. So
the plugin encrypts with a wrapping key, and every response carries the encrypted wrapping key as an annotation.
The cluster decides and audits each use; only while it is unavailable does the plugin respond from `key_cache`.

A wrapping key belongs to one version of the cluster's key, whose number is in the key_id. The plugin follows
a rotation at once: a node that lacks the version catches up before it responds. In a new history the key_id gets a
suffix, so that none returns when a restore brings an earlier version back.

Every call names its consistency. By default, the SDK would wait for a revision that a restored cluster has lost.
STALE_OK is still bounded by the key's `max_staleness`.
"""

import math
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.errors import CiphertextMalformed
from qkms_client.agent.events import EventSink
from qkms_client.agent.kubernetes.key_cache import CONTEXT, KeyCache, unwrap_key
from qkms_client.consistency import STALE_OK, Consistency, linearizable
from qkms_client.errors import CiphertextRejected, PermissionDenied, QkmsError
from qkms_client.sync.client import Client
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.types import Encrypted, Key, KeyVersion, VersionState
from qkms_client.types.names import key_name

ANNOTATION = "wrapping-key.qkms.dev"
NONCE_BYTES = 12
OVERHEAD_BYTES = NONCE_BYTES + 16
ANNOUNCED_S = 3.0
"""How long after Status its key is still used by Encrypt."""
FALLBACK_S = 1.0
"""Time limit of a call that the cache can replace; an API server waits 3 s by default."""
MAX_WAITING = 4
"""How many calls may wait for the cluster during an outage, so that they leave threads for the loaded keys."""


class NotReady(Exception):
    """Nothing can be encrypted now; the message says why."""


class _Rotated(NotReady):
    """The key was rotated during a check."""


@dataclass(frozen=True, repr=False)
class WrappingKey:
    """A key in clear and wrapped, the version that wrapped it, and its name for the API server."""

    key: bytes
    wrapped: bytes
    version: int
    key_id: str


class WrappingKeys:
    """Encrypts with the current wrapping key, and decrypts with any. Safe for several threads.

    `offline_s`: how long the plugin works without contact to the cluster. `path`: see `key_cache`.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        offline_s: float,
        now_s: Callable[[], float] = time.time,
        *,
        path: Path | None = None,
        report: EventSink = lambda *_, **__: None,
    ) -> None:
        self._client = client
        self.name = name
        self._offline_s = offline_s
        self._now_s = now_s
        self._report = report
        self._cache = KeyCache(client, name, path, report)
        self._current: WrappingKey | None = None
        self._starting = True
        self._contact_s = float("-inf")
        self._unavailable = False
        self._problem = "the plugin has not reached the cluster yet"
        self._announced: tuple[WrappingKey, float] | None = None
        self._waiting = threading.Semaphore(MAX_WAITING)
        self._reporting = threading.Lock()
        self._reported: tuple[str, bool] | None = None
        self._outage_s: float | None = None

    @property
    def key_id(self) -> str:
        """Names the key version that encrypts; empty if none does."""
        current = self._read_state()[1]
        return current.key_id if current is not None else ""

    @property
    def problem(self) -> str:
        """Why nothing can be encrypted; empty if all is well."""
        return self._read_state()[0]

    @property
    def is_offline(self) -> bool:
        """Whether the cluster was unavailable at the last call."""
        return self._unavailable

    def announce(self) -> tuple[str, str]:
        """Returns `problem` and `key_id`, of which exactly one is empty. An `encrypt` soon after uses that key.

        Only one is set because an API server ignores the problem, and goes on writing, as long as it gets a
        key_id. The key is held because the server counts it as a failure if Encrypt returns another key_id than
        Status did.
        """
        problem, current = self._read_state()
        self._announced = (current, self._now_s() + ANNOUNCED_S) if current else None
        return problem, current.key_id if current else ""

    def check(self) -> None:
        """Renews the leases of all keys, and follows rotations. Call it regularly, from one thread."""
        try:
            try:
                self._renew()
            except _Rotated:
                self._renew()
        except QkmsError as error:
            self._record_failure(error)
        except NotReady as reason:
            self._problem = str(reason)
        if self._unavailable and self._expired:
            self._current = None
            self._cache.drop_keys()
        self._report_change()

    def encrypt(self, plaintext: bytes, uid: str = "") -> tuple[bytes, WrappingKey]:
        """Encrypts under the current wrapping key. `uid` names the call in the audit. Raises NotReady."""
        current = self._current
        announced = self._announced
        if current and announced and self._now_s() < announced[1] and self._cache.holds(announced[0].wrapped):
            current = announced[0]
        if current is not None and not self._unavailable:
            try:
                self._cache.unwrap(current.wrapped, STALE_OK, FALLBACK_S, uid)
                self._wrap(b"", STALE_OK, FALLBACK_S, uid)  # encryption has stricter conditions
            except QkmsError as error:
                self._record_failure(error)
                self._report_change()
        if self.problem or current is None or not self._cache.holds(current.wrapped):
            raise NotReady(self.problem or "the cluster has ended the lease of the wrapping key")
        self._record_use(current.wrapped, current.key)
        nonce = secrets.token_bytes(NONCE_BYTES)
        return nonce + AESGCM(current.key).encrypt(nonce, plaintext, None), current

    def decrypt(
        self, ciphertext: bytes, wrapped: bytes, uid: str = "", timeout: float = math.inf, name: str = ""
    ) -> bytes:
        """Decrypts with the wrapping key that was stored with the data. Raises QkmsError, NotReady.

        `timeout` shortens the wait for a key that is not loaded. `name` is the key that the data was written
        under. If the plugin has another key by now, only the cluster decrypts the former one's wrapping keys.
        """
        if name and key_name(name) != key_name(self.name):
            unwrap = partial(unwrap_key, self._client, name)
            return _require_decrypted(_try_keys([self._load(unwrap, wrapped, timeout, uid)], ciphertext))[1]
        found = None
        with suppress(CiphertextMalformed):  # the cluster names the problem
            found = None if self._expired else _try_keys(self._cache.find_keys(wrapped), ciphertext)
        if found is None or not self._unavailable:
            try:
                key = (
                    self._cache.unwrap(wrapped, STALE_OK, FALLBACK_S, uid)
                    if found
                    else self._load(self._cache.unwrap, wrapped, timeout, uid)
                )
                found = _try_keys([key], ciphertext)
            except QkmsError as error:
                if found is None or verdict(error) is Verdict.REFUSED:
                    raise
                self._record_failure(error)
                self._report_change()
        key, plaintext = _require_decrypted(found)
        self._record_use(wrapped, key)
        return plaintext

    def _load(self, unwrap: Callable[..., bytes], wrapped: bytes, timeout: float, uid: str) -> bytes:
        is_limited = self._unavailable
        if is_limited and not self._waiting.acquire(blocking=False):
            raise NotReady(f"the key is not loaded, and the cluster is unavailable: {self._problem}")
        try:
            shorter = timeout if timeout < self._client.profile.timeout_s else None
            return unwrap(wrapped, STALE_OK, shorter, uid)
        finally:
            if is_limited:
                self._waiting.release()

    @property
    def _expired(self) -> bool:
        return self._now_s() - self._contact_s > self._offline_s

    def _read_state(self) -> tuple[str, WrappingKey | None]:
        """Returns either a problem or the key that encrypts."""
        if self._unavailable and self._expired and not self._starting:
            return f"no contact to the cluster for {self._now_s() - self._contact_s:.0f} s: {self._problem}", None
        current = self._current
        return self._problem if current is None else "", current

    def _renew(self) -> None:
        key, versions = self._read_records()
        self._cache.renew(key, versions)
        self._contact_s = self._now_s()
        self._unavailable = False
        self._follow(key, versions)

    def _read_records(self) -> tuple[Key, dict[int, KeyVersion]]:
        try:
            key = self._client.get_key(self.name, consistency=linearizable())
            versions = self._client.list_versions(self.name, consistency=linearizable())
        except QkmsError as error:
            if verdict(error) is Verdict.REFUSED:
                self._cache.drop_keys()
            raise
        return key, {version.version: version for version in versions}

    def _follow(self, key: Key, versions: Mapping[int, KeyVersion]) -> None:
        current = self._current
        if current is not None:
            if not self._cache.holds(current.wrapped) or not _may_encrypt(key, versions.get(current.version)):
                self._problem = f"{current.key_id} may no longer encrypt"
                self._announced = None
                self._current = None
            elif current.key_id == self._name_version(key.primary_version, versions):
                self._wrap(b"", linearizable())  # checks the permission
                return
        self._current = self._make_key(key, versions)
        self._starting = False

    def _make_key(self, key: Key, versions: Mapping[int, KeyVersion]) -> WrappingKey:
        try:
            # The same in all plugins, so that each can read during an outage what the others write.
            secret = self._client.derive_key(self.name, CONTEXT, consistency=linearizable()).key
        except PermissionDenied:
            secret = secrets.token_bytes(32)
        wrapped = self._wrap(secret, linearizable())
        if wrapped.version != key.primary_version:
            raise _Rotated(f"{self.name} has just been rotated")
        self._cache.unwrap(wrapped.ciphertext, linearizable())  # never encrypt what may not be decrypted
        self._cache.add(wrapped.ciphertext, secret)
        key_id = self._name_version(wrapped.version, versions)
        return WrappingKey(secret, wrapped.ciphertext, wrapped.version, key_id)

    def _name_version(self, number: int, versions: Mapping[int, KeyVersion]) -> str:
        """Returns the key_id of a version, with a suffix if its number may have stood for other material before.

        An API server keeps using its data key, even one that lost material has wrapped, until the key_id changes.
        """
        if history := self._client.history:
            return f"{self.name}/{number}-{history}"
        if number in versions and self._cache.was_replaced(number):
            return f"{self.name}/{number}-{versions[number].create_time:%Y%m%dT%H%M%S}"
        return f"{self.name}/{number}"

    def _wrap(
        self, secret: bytes, consistency: Consistency, timeout: float | None = None, uid: str = ""
    ) -> Encrypted:
        return self._client.encrypt(
            self.name, secret, context=CONTEXT, consistency=consistency, timeout=timeout, correlation_id=uid
        )

    def _record_use(self, wrapped: bytes, key: bytes) -> None:
        self._cache.add(wrapped, key)
        self._cache.save()

    def _record_failure(self, error: QkmsError) -> None:
        self._problem = str(error)
        self._unavailable = verdict(error) is not Verdict.REFUSED
        if not self._unavailable:
            self._current = self._announced = None

    def _report_change(self) -> None:
        with self._reporting:
            (problem, current) = self._read_state()
            offline = self._unavailable
            if offline and self._outage_s is None:
                self._outage_s = self._now_s()
            elif not offline and self._outage_s is not None:
                self._report("recovered", outage_s=round(self._now_s() - self._outage_s))
                self._outage_s = None
            state = current.key_id if current else "", offline
            if state == self._reported:
                return
            self._reported = state
            if current is None:
                self._report("unhealthy", problem=problem)
            elif offline:
                left_s = round(self._contact_s + self._offline_s - self._now_s())
                self._report("offline", problem=self._problem, left_s=left_s)
            else:
                self._report("ready", key_id=current.key_id)


def _may_encrypt(key: Key, version: KeyVersion | None) -> bool:
    """Whether a version is active, or merely superseded by a rotation."""
    states = (VersionState.ACTIVE, VersionState.DEACTIVATED)
    return version is not None and version.state in states and version.version >= key.min_encrypt_version


def _require_decrypted(found: tuple[bytes, bytes] | None) -> tuple[bytes, bytes]:
    if found is None:
        raise CiphertextRejected("the ciphertext does not verify: it was altered")
    return found


def _try_keys(keys: Iterable[bytes], ciphertext: bytes) -> tuple[bytes, bytes] | None:
    """Returns the key that decrypts the ciphertext, and the plaintext."""
    for key in keys:
        with suppress(InvalidTag, ValueError):
            return key, AESGCM(key).decrypt(ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:], None)
    return None
