"""The keys with which the plugin encrypts, each itself encrypted by the cluster.

An API server makes few calls, but it needs a response when it starts, even while the cluster is unavailable. So
the plugin encrypts with a wrapping key, and every response carries the encrypted wrapping key as an annotation.
The cluster decides and audits each use; only while it is unavailable does the plugin respond from `key_cache`.

A wrapping key belongs to one version of the cluster's key, whose number is in the key_id. After a rotation, the
old one stays in use until the new version is at least as old as the key's `max_staleness`: then every serving node
has the new version.

Every call names its consistency. By default, the SDK would wait for a revision that a restored cluster has lost.
STALE_OK is still bounded by the key's `max_staleness`.
"""

import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms.errors import CiphertextMalformed
from qkms_client.agent.events import EventSink
from qkms_client.agent.kubernetes.key_cache import CONTEXT, KeyCache
from qkms_client.consistency import STALE_OK, Consistency, linearizable
from qkms_client.errors import CiphertextRejected, PermissionDenied, QkmsError
from qkms_client.sync.client import Client
from qkms_client.transport.retry import Verdict, verdict
from qkms_client.types import Encrypted, Key, KeyVersion, VersionState

ANNOTATION = "wrapping-key.qkms.dev"
NONCE_BYTES = 12
FALLBACK_S = 1.0
"""Time limit of a call that the cache can replace; an API server waits 3 s by default."""


class NotReady(Exception):
    """Nothing can be encrypted now; the message says why."""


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
        self._name = name
        self._offline_s = offline_s
        self._now_s = now_s
        self._report = report
        self._cache = KeyCache(client, name, path, report)
        self._current: WrappingKey | None = None
        self._starting = True
        self._contact_s = float("-inf")
        self._unavailable = False
        self._problem = "the plugin has not reached the cluster yet"
        self._reported = ("", "")

    @property
    def key_id(self) -> str:
        """Names the key version that encrypts; empty if none does."""
        current = self._current
        return current.key_id if current is not None else ""

    @property
    def problem(self) -> str:
        """Why nothing can be encrypted; empty if all is well."""
        if self._unavailable and self._expired and not self._starting:
            return f"no contact to the cluster for {self._now_s() - self._contact_s:.0f} s: {self._problem}"
        return self._problem if self._current is None else ""

    def check(self) -> None:
        """Renews the leases of all keys, and follows rotations. Call it regularly."""
        try:
            key, versions = self._read_records()
            self._cache.renew(key, versions)
            self._contact_s, self._unavailable = self._now_s(), False
            self._follow(key, versions)
        except QkmsError as error:
            self._record_failure(error)
        except NotReady as reason:
            self._problem = str(reason)
        if self._unavailable and self._expired:
            self._current = None
            self._cache.drop_keys()
        self._report_change()

    def encrypt(self, plaintext: bytes) -> tuple[bytes, WrappingKey]:
        """Encrypts under the current wrapping key. Raises NotReady."""
        current = self._current
        if current is not None and not self._unavailable:
            try:
                self._cache.unwrap(current.wrapped, STALE_OK, FALLBACK_S)
                self._wrap(b"", STALE_OK, FALLBACK_S)  # encryption has stricter conditions
            except QkmsError as error:
                self._record_failure(error)
        if self.problem or current is None or not self._cache.holds(current.wrapped):
            raise NotReady(self.problem or "the cluster has ended the lease of the wrapping key")
        self._record_use(current.wrapped, current.key)
        nonce = secrets.token_bytes(NONCE_BYTES)
        return nonce + AESGCM(current.key).encrypt(nonce, plaintext, None), current

    def decrypt(self, ciphertext: bytes, wrapped: bytes) -> bytes:
        """Decrypts with the wrapping key that was stored with the data. Raises QkmsError."""
        found = None
        with suppress(CiphertextMalformed):  # the cluster names the problem
            found = None if self._expired else _try_keys(self._cache.find_keys(wrapped), ciphertext)
        if found is None or not self._unavailable:
            try:
                key = self._cache.unwrap(wrapped, STALE_OK, FALLBACK_S if found else None)
                found = _try_keys([key], ciphertext)
            except QkmsError as error:
                if found is None or verdict(error) is Verdict.REFUSED:
                    raise
                self._record_failure(error)
        if found is None:
            raise CiphertextRejected("the ciphertext does not verify: it was altered")
        key, plaintext = found
        self._record_use(wrapped, key)
        return plaintext

    @property
    def _expired(self) -> bool:
        return self._now_s() - self._contact_s > self._offline_s

    def _read_records(self) -> tuple[Key, dict[int, KeyVersion]]:
        try:
            key = self._client.get_key(self._name, consistency=linearizable())
            versions = self._client.list_versions(self._name, consistency=linearizable())
        except QkmsError as error:
            if verdict(error) is Verdict.REFUSED:
                self._cache.drop_keys()
            raise
        return key, {version.version: version for version in versions}

    def _follow(self, key: Key, versions: Mapping[int, KeyVersion]) -> None:
        current, wait_s = self._current, _usable_from(key, versions) - self._now_s()
        if current is not None:
            if not self._cache.holds(current.wrapped) or not _may_encrypt(key, versions.get(current.version)):
                self._problem, self._current = f"{current.key_id} may no longer encrypt", None
            elif current.version == key.primary_version or wait_s > 0:
                self._wrap(b"", linearizable())  # checks the permission
                return
        if self._starting and wait_s > 0:
            raise NotReady(
                f"version {key.primary_version} of {self._name} is new; all nodes have it in {wait_s:.0f} s"
            )
        self._current, self._starting = self._make_key(key, versions), False

    def _make_key(self, key: Key, versions: Mapping[int, KeyVersion]) -> WrappingKey:
        try:
            # The same in all plugins, so that each can read during an outage what the others write.
            secret = self._client.derive_key(self._name, CONTEXT, consistency=linearizable()).key
        except PermissionDenied:
            secret = secrets.token_bytes(32)
        wrapped = self._wrap(secret, linearizable())
        if wrapped.version != key.primary_version:
            raise NotReady(f"{self._name} has just been rotated")
        self._cache.unwrap(wrapped.ciphertext, linearizable())  # never encrypt what may not be decrypted
        self._cache.add(wrapped.ciphertext, secret)
        key_id = f"{self._name}/{wrapped.version}"
        if self._cache.was_replaced(wrapped.version):
            # An API server keeps its data key, and the annotation of the lost material, until the key_id changes.
            key_id += f"-{versions[wrapped.version].create_time:%Y%m%dT%H%M%S}"
        return WrappingKey(secret, wrapped.ciphertext, wrapped.version, key_id)

    def _wrap(self, secret: bytes, consistency: Consistency, timeout: float | None = None) -> Encrypted:
        return self._client.encrypt(self._name, secret, context=CONTEXT, consistency=consistency, timeout=timeout)

    def _record_use(self, wrapped: bytes, key: bytes) -> None:
        self._cache.add(wrapped, key)
        self._cache.save()

    def _record_failure(self, error: QkmsError) -> None:
        self._problem, self._unavailable = str(error), verdict(error) is not Verdict.REFUSED
        if not self._unavailable:
            self._current = None

    def _report_change(self) -> None:
        event = "unhealthy" if self.problem else "offline" if self._unavailable else "ready"
        if (event, self.key_id) != self._reported:
            self._reported = event, self.key_id
            fields = {"key_id": self.key_id} if event == "ready" else {"problem": self.problem or self._problem}
            self._report(event, **fields)


def _may_encrypt(key: Key, version: KeyVersion | None) -> bool:
    """Whether a version is active, or merely superseded by a rotation."""
    states = (VersionState.ACTIVE, VersionState.DEACTIVATED)
    return version is not None and version.state in states and version.version >= key.min_encrypt_version


def _usable_from(key: Key, versions: Mapping[int, KeyVersion]) -> float:
    """The time from which every serving node has the primary version."""
    activated = versions[key.primary_version].activate_time if key.primary_version > 1 else None
    return (activated + key.max_staleness).timestamp() if activated else 0.0


def _try_keys(keys: Iterable[bytes], ciphertext: bytes) -> tuple[bytes, bytes] | None:
    """Returns the key that decrypts the ciphertext, and the plaintext."""
    for key in keys:
        with suppress(InvalidTag, ValueError):
            return key, AESGCM(key).decrypt(ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:], None)
    return None
