"""Caches wrapping keys as leases: a key stays in memory only while the cluster would decrypt it.

An entry is identified by its ciphertext, which only the right material decrypts, whatever its version number.

An API server caches what it gets from the plugin and does not ask again. So a key counts as in use from its first
use on. When its version is disabled, the refused renewal tells `qkms keys retire` that it is still needed.

A file keeps the encrypted keys in use for the plugin's next start: a restarted plugin has no other way to load
them before an outage. It holds no secret, since etcd has the same ciphertexts. Each line is a key name and one in
hex.
"""

import threading
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from qkms.crypto.ciphertext import ciphertext_version
from qkms.errors import CiphertextMalformed
from qkms.fs.atomic import replace_durably
from qkms_client import errors as e
from qkms_client.agent.events import EventSink
from qkms_client.consistency import Consistency, linearizable
from qkms_client.sync.client import Client
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.types import Key, KeyVersion, VersionState

CONTEXT = {"purpose": "kubernetes"}
MAX_KEYS = 1_000
"""There is one ciphertext for each version and start of a plugin."""
_RETIRED = (VersionState.SUSPENDED, VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED)


@dataclass(repr=False)
class _Entry:
    version: int
    key: bytes | None = None
    in_use: bool = False
    lost: bool = False
    """The version's number now belongs to different material."""
    checked: tuple[Key, KeyVersion | None] | None = None
    """The records under which the cluster last granted or refused the lease; None: ask again."""


class KeyCache:
    """The wrapping keys under the key `name`; `path`: the file that lists them. Safe for several threads."""

    def __init__(self, client: Client, name: str, path: Path | None, report: EventSink) -> None:
        self._client = client
        self._name = name
        self._path = path
        self._report = report
        self._lock = threading.Lock()
        self._history = 0
        self._saved: list[bytes] = []
        try:
            self._saved = read_keys(path, name) if path else []
        except (OSError, ValueError) as error:
            report("warning", problem=f"cannot read {path}: {error}; restart the API server to rebuild it")
        self._entries = {wrapped: _Entry(ciphertext_version(wrapped)) for wrapped in self._saved}

    def add(self, wrapped: bytes, key: bytes) -> None:
        """Records a use of a key; the next renewal reports it."""
        with self._lock:
            self._entries.pop(wrapped, None)
            self._entries[wrapped] = _Entry(ciphertext_version(wrapped), key, in_use=True)
            if len(self._entries) > MAX_KEYS:
                del self._entries[next(iter(self._entries))]

    def save(self) -> None:
        """Writes the file if the entries have changed."""
        with self._lock:
            if self._path is None or self._entries.keys() == set(self._saved):
                return
            try:
                write_keys(self._path, self._name, list(self._entries))
            except OSError as error:
                self._report("warning", problem=f"cannot write {self._path}: {error.strerror}")
            else:
                self._saved = list(self._entries)

    def holds(self, wrapped: bytes) -> bool:
        """Whether this key is in memory."""
        entry = self._entries.get(wrapped)
        return entry is not None and entry.key is not None

    def find_keys(self, wrapped: bytes) -> set[bytes]:
        """Returns the keys in memory that belong to the same key version as `wrapped`.

        One of them may be the key in `wrapped`, because plugins that derive their keys share one per version.
        """
        version = ciphertext_version(wrapped)
        return {key for _, entry in self._list() if entry.version == version and (key := entry.key)}

    def was_replaced(self, version: int) -> bool:
        """Whether this version number once belonged to material that is lost."""
        return any(entry.lost and entry.version == version for _, entry in self._list())

    def unwrap(
        self, wrapped: bytes, consistency: Consistency, timeout: float | None = None, uid: str = ""
    ) -> bytes:
        """Has the cluster decrypt a key; a refusal ends its lease. Raises QkmsError."""
        try:
            return unwrap_key(self._client, self._name, wrapped, consistency, timeout, uid)
        except e.QkmsError as error:
            entry = self._entries.get(wrapped)
            if entry is not None and verdict(error) is Verdict.REFUSED:
                if entry.key is not None:
                    self._report("dropped", version=entry.version, problem=str(error))
                entry.key = entry.checked = None
                entry.lost |= isinstance(error, e.CiphertextRejected)
                entry.in_use &= not isinstance(error, e.VersionDisabled)
            raise

    def renew(self, key: Key, versions: Mapping[int, KeyVersion]) -> None:
        """Loads, renews or drops every key. Raises QkmsError if the cluster is unavailable.

        Asks for the keys that were used or whose records changed, and for at least one, to check the permission.
        In a new history, it asks for all.
        """
        permitted = False
        history = self._client.history
        if history != self._history:
            self._history = history
            for _, entry in self._list():
                entry.checked = None
        for wrapped, entry in reversed(self._list()):
            version = versions.get(entry.version)
            if version is not None and version.state in _RETIRED and not entry.in_use:
                entry.key = entry.checked = None  # without a call, which would count as a use
            elif entry.checked != (key, version) or (entry.key is not None and not permitted):
                try:
                    entry.key = self.unwrap(wrapped, linearizable())
                    permitted = True
                except e.PermissionDenied, e.InternalError:
                    continue  # may end without a change of the records
                except e.QkmsError as error:
                    if verdict(error) is not Verdict.REFUSED:
                        raise
                entry.checked = key, version

    def drop_keys(self) -> None:
        """Ends all leases; the next renewal asks for them again."""
        for _, entry in self._list():
            entry.key = entry.checked = None

    def _list(self) -> list[tuple[bytes, _Entry]]:
        with self._lock:
            return list(self._entries.items())


def unwrap_key(
    client: Client, name: str, wrapped: bytes, consistency: Consistency, timeout: float | None, uid: str
) -> bytes:
    """Has the cluster decrypt a wrapping key under the key `name`. Raises QkmsError."""
    return client.decrypt(
        name, wrapped, context=CONTEXT, consistency=consistency, timeout=timeout, correlation_id=uid
    ).plaintext


def read_keys(path: Path, name: str) -> list[bytes]:
    """Returns the ciphertexts under the key `name`; none if there is no file. Raises OSError, ValueError."""
    try:
        rows = map(str.split, path.read_text().splitlines())
        found = [bytes.fromhex(digits) for key, digits in rows if key == name]
        for wrapped in found:
            ciphertext_version(wrapped)
    except FileNotFoundError:
        return []
    except ValueError, CiphertextMalformed:
        raise ValueError("not a list of wrapping keys") from None
    return found


def write_keys(path: Path, name: str, ciphertexts: list[bytes]) -> None:
    """Replaces the file. Raises OSError."""
    replace_durably(path, "".join(f"{name} {wrapped.hex()}\n" for wrapped in ciphertexts).encode())
