"""Use cases for SAE keys: a pair of encryptors draws them at one node and collects them at any.

Each key is random and created for one draw, so that no second draw can get it. The ledger holds it wrapped and
records which SAE has received it. A node unwraps a key before it proposes the collection, so that one that cannot
unwrap it consumes nothing. It returns the key only after the collection is committed, so that of two nodes
asked at once, only one does. If the outcome of a proposal is unknown, it is retried with its request id; if it
stays unknown, no key is returned. `frontends.sae` handles HTTP, and maps certificates to SAEs.
`fresh_keys` adds the protection of a QKD key for pairs in two sites.
"""

import asyncio
import secrets
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count, product, zip_longest
from urllib.parse import quote

from msgspec import UNSET

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError, detach
from qkms_node.keys.grade import Grade, satisfies
from qkms_node.keys.hierarchy.sae_key import SaeKeyBinding, unwrap_sae_key, wrap_sae_key
from qkms_node.ledger.commands import CollectSaeKeys, DrawSaeKeys, NewSaeKey
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.sessions.records import SaeKeyRecord
from qkms_node.ledger.sessions.sae_keys import collectable, require_room, waiting_keys
from qkms_node.service.encryptors.fresh_keys import MAX_PER_REQUEST, Freshener, FreshKeys
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer, make_request
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_qkd.serving.supply import RefusedError, WrongSizeError

DRAW = "northbound.draw"
COLLECT = "northbound.collect"
ENTROPY = "northbound.entropy"
PROPOSALS = 3
"""How often a draw is attempted when a new root epoch interrupts it."""
RETRY_WINDOW_S = 4.0
"""No attempt starts later than this after the first."""
UNDECIDED = frozenset({"OUTCOME_UNKNOWN", "NOT_COMMITTED"})
GRADE_RETRY_S = 5.0
RECENT_S = 2.0
"""A node that has heard from a quorum within this time is likely to commit a draw."""
UNKNOWN = 0
"""Stands for the grade when there is no key."""


@dataclass(frozen=True)
class SaeKeyLimits:
    """`waiting`: maximum number of uncollected keys per pair; `ttl_ms`: how long a key is held."""

    waiting: int
    ttl_ms: int


@dataclass(frozen=True, repr=False)
class SaeKey:
    """One SAE key in clear, to be returned to an encryptor. `is_fresh`: None unless it is meant to be."""

    key_id: str
    key: bytes
    grade: Grade
    epoch: int
    is_fresh: bool | None = None

    def __repr__(self) -> str:
        return f"SaeKey({self.key_id}, <{len(self.key) * 8} bits redacted>)"


def pair_name(master: str, slave: str) -> str:
    """The resource name used in rules: `saePairs/{master}/{slave}`, with ids quoted as in a URL."""
    return f"saePairs/{quote(master, safe='@:')}/{quote(slave, safe='@:')}"


class SaeKeys:
    """Draws and collects SAE keys; policy authorises each call for the pair."""

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        roots: RootStore,
        proposer: Proposer,
        freshness: Freshness,
        limits: SaeKeyLimits,
        fresh: FreshKeys,
    ) -> None:
        self.fresh = fresh
        self._guard = guard
        self._store = store
        self._roots = roots
        self._proposer = proposer
        self._freshness = freshness
        self._limits = limits

    def room(self, principal: str, master: str, slave: str) -> tuple[int, Grade | None]:
        """Returns how many keys can be drawn now, and their grade; 0 and None without a root. Raises QkmsError."""
        with self._store.view() as state:
            root = state.roots.get(state.active_epoch)
            waiting = waiting_keys(state, master, slave)
        self._require(principal, DRAW, pair_name(master, slave), root.grade if root else UNKNOWN)
        if root is None or not self._roots.holds(root):
            return 0, None
        return self._limits.waiting - waiting, root.grade

    def get_grade(self) -> Grade | None:
        """Returns the grade of a key drawn now; None without a root."""
        with self._store.view() as state:
            root = state.roots.get(state.active_epoch)
        return root.grade if root else None

    def may_share(self, principal: str, caller: str, other: str) -> bool:
        """Whether policy allows the caller to draw keys for the other SAE, or to collect keys that it draws."""
        return any(
            self._guard.allows(principal, action, pair, grade)
            for action, pair in ((DRAW, pair_name(caller, other)), (COLLECT, pair_name(other, caller)))
            for grade in Grade
        )

    async def draw(
        self,
        principal: str,
        master: str,
        slaves: tuple[str, ...],
        number: int,
        size_bits: int,
        required: Sequence[Grade] = (),
    ) -> list[SaeKey]:
        """Draws `number` new keys, held for every slave. Raises QkmsError; the keys are then never returned."""
        pairs = [pair_name(master, slave) for slave in slaves]
        key_ids = [str(uuid.uuid4()) for _ in range(number)]
        fresheners: list[Freshener] = []
        far_site = ""
        for attempt in range(PROPOSALS):
            with self._store.view() as state:
                root = state.active_root()
            for pair in pairs:
                self._require(principal, DRAW, pair, root.grade)
            for grade in required:
                self._require_grade(root.grade, grade)
            if not attempt and (far_site := self.fresh.find_far_site(master, slaves)):
                await self._require_room(master, slaves[0], number, root)
                fresheners = await self.fresh.draw(far_site, key_ids)
                self._still(principal, DRAW, pairs, [root.grade])
            elif not attempt and self._is_full(master, slaves[0], number):
                await self._confirm_room(master, slaves[0], number)
                self._still(principal, DRAW, pairs, [root.grade])
            is_fresh = bool(fresheners) if far_site else None
            drawn = [
                SaeKey(each, secrets.token_bytes(size_bits // 8), root.grade, root.epoch, is_fresh)
                for each in key_ids
            ]
            command = DrawSaeKeys(
                request=make_request(str(uuid.uuid4()), principal, DRAW, b""),
                master=master,
                slaves=slaves,
                size_bits=size_bits,
                epoch=root.epoch,
                new_keys=self._wrap_keys(drawn, master, slaves, root, fresheners),
                max_waiting=self._limits.waiting,
                ttl_ms=self._limits.ttl_ms,
            )
            try:
                await self._propose(command, partial(self._still, principal, DRAW, pairs, [root.grade]))
            except QkmsError as error:
                if error.code != "EPOCH_CONFLICT":
                    raise
                await self._freshness.ensure(LINEARIZABLE)
            else:
                self.fresh.record_draw((master, *slaves), number, is_fresh)
                return drawn
        raise QkmsError(
            "ROOT_NOT_READY", "the root epoch changes too often to draw keys; retry", retry_after_s=1.0
        )

    def _is_full(self, master: str, slave: str, number: int) -> bool:
        with self._store.view() as state:
            return waiting_keys(state, master, slave) + number > self._limits.waiting

    async def _confirm_room(self, master: str, slave: str, number: int) -> None:
        """Keeps the surplus draws of a pair out of the log, where they would delay everybody's changes."""
        await self._freshness.ensure(LINEARIZABLE)  # another node may just have delivered some
        with self._store.view() as state:
            require_room(state, master, slave, number, self._limits.waiting)

    async def _require_room(self, master: str, slave: str, number: int, root: RootRecord) -> None:
        """Refuses a draw that would fail anyway, before it spends QKD keys."""
        if number > MAX_PER_REQUEST:
            raise QkmsError(RefusedError.code, f"number shall be from 1 to {MAX_PER_REQUEST} for fresh keys")
        self._roots.kek(root)
        if not self._freshness.within(RECENT_S):
            await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            require_room(state, master, slave, number, self._limits.waiting)

    async def collect(
        self, principal: str, master: str, slave: str, key_ids: Sequence[str], size_bits: int | None = None
    ) -> list[SaeKey]:
        """Returns the keys with these ids, in this order, to this slave, once only. Raises QkmsError.

        `size_bits`: the size that each must have.
        """
        pair = pair_name(master, slave)
        with self._store.view() as state:
            here = [state.sae_keys.get(key_id) for key_id in key_ids]
        grades: set[int] = {record.grade for record in here if record is not None}
        for grade in grades or {UNKNOWN}:
            self._require(principal, COLLECT, pair, grade)
        if None in here:
            # They may have been drawn at another node a moment ago.
            await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            records = collectable(state, master, slave, key_ids)
            roots = {record.epoch: state.roots[record.epoch] for record in records}
        decide = partial(self._still, principal, COLLECT, [pair], {record.grade for record in records})
        decide()
        try:
            opened = [await self.fresh.open_secret(record, slave) for record in records]
        except QkmsError:
            with self._store.view() as state:  # another node may have delivered it meanwhile
                collectable(state, master, slave, key_ids)
            raise
        decide()
        unwrapped = [self._unwrap_key(each, roots[each.epoch], s) for each, s in zip(records, opened, strict=True)]
        for key in unwrapped:
            if size_bits not in (None, drawn := 8 * len(key.key)):
                raise QkmsError(WrongSizeError.code, str(WrongSizeError(drawn)))
        asked = make_request(str(uuid.uuid4()), principal, COLLECT, b"")
        await self._propose(CollectSaeKeys(asked, master, slave, tuple(key_ids)), decide)
        return unwrapped

    def entropy(self, principal: str, size_bytes: int) -> bytes:
        """Returns random bytes from this node. Raises QkmsError."""
        self._guard.require(principal, ENTROPY)
        return secrets.token_bytes(size_bytes)

    def _wrap_keys(
        self,
        drawn: Sequence[SaeKey],
        master: str,
        slaves: tuple[str, ...],
        root: RootRecord,
        fresheners: Sequence[Freshener],
    ) -> tuple[NewSaeKey, ...]:
        kek = self._roots.kek(root)
        wrapped = []
        for each, fresh in zip_longest(drawn, fresheners):
            bound = SaeKeyBinding(each.key_id, master, slaves, root.epoch)
            sealed = wrap_sae_key(kek, each.key, bound, fresh.secret if fresh else b"")
            wrapped.append(NewSaeKey(each.key_id, sealed, fresh.record if fresh else UNSET))
        return tuple(wrapped)

    def _unwrap_key(self, record: SaeKeyRecord, root: RootRecord, secret: bytes) -> SaeKey:
        bound = SaeKeyBinding(record.key_id, record.master, record.slaves, record.epoch)
        key = unwrap_sae_key(self._roots.kek(root), record.sealed, bound, secret)
        is_meant = bool(secret) or self.fresh.spans_sites(record.master, record.slaves[0])
        return SaeKey(record.key_id, key, record.grade, record.epoch, bool(secret) if is_meant else None)

    def _require(self, principal: str, action: str, pair: str, grade: int) -> None:
        """Like the guard, but raises GRADE_TOO_LOW, which may be temporary, if rules allow another grade."""
        try:
            self._guard.require(principal, action, pair, grade=grade)
        except QkmsError as error:
            wanted = [each for each in Grade if self._guard.allows(principal, action, pair, each)]
            if error.code != "PERMISSION_DENIED" or not wanted:
                raise
            raise QkmsError(
                "GRADE_TOO_LOW",
                f"policy requires grade {' or '.join(each.name for each in wanted)} on {pair}; "
                f"keys currently have grade {Grade(grade).name if grade else 'none'}",
                retry_after_s=GRADE_RETRY_S,
            ) from error

    def _still(self, principal: str, action: str, pairs: Iterable[str], grades: Iterable[int]) -> None:
        """Like `_require`, for calls that were admitted before."""
        for pair, grade in product(pairs, grades):
            self._guard.still(principal, action, pair, grade=grade)

    def _require_grade(self, grade: Grade, required: Grade) -> None:
        if not satisfies(grade, required):
            raise QkmsError(
                "GRADE_NOT_MET",
                f"the root has grade {grade.name}, but the request requires {required.name}",
                grade=grade.name,
            )

    async def _propose(self, command: DrawSaeKeys | CollectSaeKeys, decide: Callable[[], None]) -> None:
        """Proposes until the outcome is known or time runs out; policy decides again before each attempt.

        An attempt with OUTCOME_UNKNOWN may still commit after a later one was refused. So only a success settles
        it, or EPOCH_CONFLICT, because an epoch never becomes active again. Raises QkmsError.
        """
        until = time.monotonic() + RETRY_WINDOW_S
        unknown: QkmsError | None = None
        for attempt in count():
            try:
                if attempt:
                    decide()
                await self._proposer.execute(command)
            except QkmsError as error:
                if error.code == "EPOCH_CONFLICT":
                    raise
                unknown = detach(error) if error.code == "OUTCOME_UNKNOWN" else unknown
                retries = error.code in UNDECIDED or (error.code == "NO_QUORUM" and unknown is not None)
                if not retries or time.monotonic() > until:
                    raise unknown or error from None
                await asyncio.sleep(error.retry_after_s or 0.0)
            else:
                return
