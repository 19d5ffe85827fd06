"""Keeps the public keys of the issuers at this node.

Keys are fetched ahead and saved in the data folder, so that logins outlast an outage of the issuer, also across a
restart. Issuers with the same addresses and CA share them. Keys that were fetched before an issuer was created, or
its logins were revoked, never count for it: one of them may be the reason for the revocation.
"""

import asyncio
import hashlib
import os
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import inf
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from qkms.faults import fault
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.issuers.jwks import JwksInvalid, read_jwks
from qkms.sentences import Text
from qkms_node.access.jwts import KeySet
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.logins.fetching import FetchFailed, fetch_keys
from qkms_node.service.maintenance.loop import Pass
from qkms_node.telemetry.issuers import IssuerView

log = structlog.get_logger(__name__)

FOLDER = "issuer-keys"
REFRESH_S = 300.0
"""How long a key that its issuer has withdrawn may still be accepted."""
RETRY_S = 15.0
MAX_AGE_MS = 24 * 3_600_000
"""How long the last keys serve while no new ones can be fetched."""
FETCHES, WINDOW_S = 3, 15.0
"""Tokens with unknown keys cause at most this many fetches in this time."""
MAX_AT_ONCE = 8
"""The limit on concurrent fetches in the background. A fetch that a login waits for starts regardless."""


class Origin(NamedTuple):
    """The settings that determine an issuer's keys."""

    url: str
    jwks: str
    jwks_url: str
    ca: str


class _Saved(msgspec.Struct):
    jwks: msgspec.Raw
    fetched_ms: int
    generation: int


@dataclass(eq=False)
class _Source:
    """The keys of one origin, and the state of fetching them.

    `generation` is the highest generation among the origin's issuers at the time when the keys were fetched.
    """

    origin: Origin
    keys: KeySet | None = None
    fetched_ms: int = 0
    generation: int = 0
    failure: str = ""
    due_s: float = -inf
    tried_generation: int = 0
    begun_s: deque[float] = field(default_factory=lambda: deque(maxlen=FETCHES))
    task: asyncio.Task[None] | None = None


class IssuerKeys:
    """Fetches, saves and supplies the public keys of the issuers. Use it on the event loop.

    `is_needed` returns whether this node verifies tokens itself.
    """

    def __init__(
        self,
        data_dir: Path,
        store: LedgerStore,
        freshness: Freshness,
        is_needed: Callable[[], bool],
        now_ms: Callable[[], int],
        now_s: Callable[[], float],
    ) -> None:
        self._folder = data_dir / FOLDER
        self._store = store
        self._freshness = freshness
        self._is_needed = is_needed
        self._now_ms = now_ms
        self._now_s = now_s
        self._sources: dict[Origin, _Source] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._pruned: set[Origin] = set()
        self._is_fetching = False

    def get(self, issuer: IssuerRecord) -> KeySet | None:
        """The keys that may verify the issuer's tokens now; None if this node has none."""
        source = self._open(issuer)
        if issuer.settings.jwks:
            return source.keys
        is_valid = source.generation >= issuer.generation and self._now_ms() - source.fetched_ms < MAX_AGE_MS
        return source.keys if is_valid else None

    async def refresh(self, issuer: IssuerRecord) -> bool:
        """Fetches the keys, if the rate limit allows it. Returns whether they are now current."""
        if issuer.settings.jwks:
            return True
        source = self._open(issuer)
        if source.task is not None and source.tried_generation < issuer.generation:
            await asyncio.wait([source.task])
        if source.task is None:
            is_limited = len(source.begun_s) == FETCHES and self._now_s() - source.begun_s[0] < WINDOW_S
            if is_limited and source.tried_generation >= issuer.generation:
                return False
            self._begin(source)
        assert source.task is not None
        await asyncio.wait([source.task])
        return not source.failure

    async def step(self, _: Pass) -> None:
        """Starts the fetches that are due, and forgets the keys that no issuer needs. Never waits."""
        issuers = self._list_issuers()
        # A ledger that is still catching up may have issuers that are long gone, or lack those of today.
        if not (issuers or self._sources) or not self._freshness.within(self._freshness.bound_s):
            return
        self._prune({find_origin(each) for each in issuers})
        self._is_fetching = self._is_needed()
        # The longest due first, or issuers that hang would keep the others from ever being fetched.
        for issuer in sorted(self._select_fetched(issuers), key=lambda each: self._open(each).due_s):
            source = self._open(issuer)
            is_due = self._now_s() >= source.due_s or source.tried_generation < issuer.generation
            if is_due and source.task is None and len(self._tasks) < MAX_AT_ONCE:
                self._begin(source)

    async def close(self) -> None:
        """Ends the fetches in progress."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def list_views(self) -> list[IssuerView]:
        """The issuers whose keys this node fetches. Changes nothing, so any thread may call it."""
        views = []
        for issuer in self._select_fetched(self._list_issuers()):
            if (source := self._sources.get(find_origin(issuer))) is not None:
                fetched_ms = source.fetched_ms if source.generation >= issuer.generation else 0
                is_empty = source.keys is not None and not source.keys.jwks
                failure = source.failure or ("it publishes no usable key" if is_empty else "")
                views.append(IssuerView(issuer.issuer_id, 0 if is_empty else fetched_ms, failure))
        return views

    def list_warnings(self) -> list[str]:
        """For the node's status: names the first issuers whose keys cannot be fetched."""
        failing = [view for view in self.list_views() if view.failure]
        warnings = [self._describe(view) for view in failing[:3]]
        return warnings + [f"the keys of {len(failing) - 3} more issuers cannot be fetched"] * (len(failing) > 3)

    def _describe(self, view: IssuerView) -> str:
        end_ms = view.fetched_ms + MAX_AGE_MS
        effect = "its logins fail at this node"
        if end_ms > self._now_ms():
            effect = f"its last keys serve until {datetime.fromtimestamp(end_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
        statement = f"the keys of issuers/{view.issuer_id} cannot be fetched, and {effect}"
        return Text(statement, f'the cause is "{view.failure}"', message=f"{statement}; {view.failure}")

    def _list_issuers(self) -> list[IssuerRecord]:
        with self._store.view() as state:
            return list(state.issuers.values())

    def _select_fetched(self, issuers: Iterable[IssuerRecord]) -> list[IssuerRecord]:
        return [each for each in issuers if self._is_fetching and not each.settings.jwks]

    def _open(self, issuer: IssuerRecord) -> _Source:
        origin = find_origin(issuer)
        if (source := self._sources.get(origin)) is None:
            source = self._sources[origin] = _Source(origin)
            with suppress(OSError, msgspec.DecodeError, JwksInvalid):
                if origin.jwks:
                    source.keys = KeySet(read_jwks(origin.jwks))
                elif os.access(self._folder, os.W_OK):  # or else the file may have missed a withdrawal
                    saved = msgspec.json.decode(self._path(origin).read_bytes(), type=_Saved)
                    source.keys = KeySet(read_jwks(bytes(saved.jwks)))
                    source.fetched_ms = min(saved.fetched_ms, self._now_ms())
                    source.generation = saved.generation
        return source

    def _begin(self, source: _Source) -> None:
        issuers = (each for each in self._list_issuers() if find_origin(each) == source.origin)
        source.tried_generation = max((each.generation for each in issuers), default=0)
        source.begun_s.append(self._now_s())
        source.task = asyncio.create_task(self._fetch(source), context=Context())  # it belongs to no call
        self._tasks.add(source.task)
        source.task.add_done_callback(self._tasks.discard)

    async def _fetch(self, source: _Source) -> None:
        origin = source.origin
        failure = ""
        try:
            source.keys = KeySet(await fetch_keys(origin.url, origin.jwks_url, origin.ca))
            source.fetched_ms = self._now_ms()
            source.generation = source.tried_generation
            jwks = msgspec.Raw(msgspec.json.encode({"keys": source.keys.jwks}))
            await asyncio.to_thread(self._save, origin, _Saved(jwks, source.fetched_ms, source.generation))
        except FetchFailed as error:
            failure = str(error)
        except Exception as error:
            failure = "an internal error; see the log of this node"
            log.error("issuer.fetch_fault", url=origin.url, **fault(error))
        finally:
            source.task = None
        if failure and failure != source.failure:
            log.warning("issuer.fetch_failed", url=origin.url, reason=failure)
        source.failure = failure
        source.due_s = self._now_s() + (RETRY_S if failure else REFRESH_S)

    def _save(self, origin: Origin, saved: _Saved) -> None:
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            replace_durably(self._path(origin), msgspec.json.encode(saved))
        except OSError as error:
            log.warning("issuer.keys_not_saved", url=origin.url, reason=error.strerror)
            with suppress(OSError):  # a restart must not bring back withdrawn keys
                self._path(origin).unlink()

    def _prune(self, needed: set[Origin]) -> None:
        if needed == self._pruned and needed.issuperset(self._sources):
            return
        self._pruned = needed
        self._sources = {origin: source for origin, source in self._sources.items() if origin in needed}
        names = {self._path(origin).name for origin in needed}
        with suppress(OSError):
            for path in lookup.list_folder(self._folder, "*.json"):
                if path.name not in names:
                    path.unlink()

    def _path(self, origin: Origin) -> Path:
        return self._folder / f"{hashlib.sha256(msgspec.json.encode(origin)).hexdigest()[:32]}.json"


def find_origin(issuer: IssuerRecord) -> Origin:
    """Issuers with the same origin have the same keys."""
    settings = issuer.settings
    return Origin(settings.url, settings.jwks, settings.jwks_url, settings.ca)
