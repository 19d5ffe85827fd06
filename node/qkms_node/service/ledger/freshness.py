"""Ensures that a read sees a ledger as fresh as it demands.

LINEARIZABLE runs a read barrier that starts after the read arrived. BOUNDED compares the age of this node's last
completed barrier with the bound; if it is too old, the node tries one barrier before it refuses. The consistency
is never lowered silently.
"""

from enum import IntEnum

import msgspec

from qkms_node.consensus.model.replica import NoQuorum, Replica
from qkms_node.errors import QkmsError, detach
from qkms_node.service.ledger.store import LedgerStore

RETRY_AFTER_S = 0.2


class Level(IntEnum):
    """Consistency levels, numbered as in the protocol."""

    LINEARIZABLE = 1
    AT_LEAST = 2
    BOUNDED = 3
    STALE_OK = 4


class Consistency(msgspec.Struct, frozen=True, cache_hash=True):
    """Consistency that a read demands; `revision` with AT_LEAST, `max_staleness_ms` with BOUNDED."""

    level: Level
    revision: int = 0
    max_staleness_ms: int = 0


LINEARIZABLE = Consistency(Level.LINEARIZABLE)
STALE_OK = Consistency(Level.STALE_OK)


def bounded(wanted: Consistency, bound_ms: int) -> Consistency:
    """Returns `wanted`, with at most this staleness if it allows any."""
    if wanted.level in (Level.BOUNDED, Level.STALE_OK):
        return Consistency(Level.BOUNDED, 0, min(wanted.max_staleness_ms or bound_ms, bound_ms))
    return wanted


class Freshness:
    """Makes a read wait until this node's ledger is fresh enough.

    `bound_s`: the staleness bound of decisions that involve no key, and of refusals.
    """

    def __init__(self, replica: Replica, store: LedgerStore, timeout_s: float, bound_s: float = 30.0) -> None:
        self.bound_s = bound_s
        self._replica = replica
        self._store = store
        self._timeout_s = timeout_s

    async def ensure(self, wanted: Consistency) -> Consistency:
        """Returns once the ledger satisfies `wanted`.

        Raises QkmsError NO_QUORUM, REVISION_NOT_REACHED or TOO_STALE within the barrier timeout.
        """
        match wanted.level:
            case Level.LINEARIZABLE:
                await self._barrier()
            case Level.AT_LEAST:
                await self._reach(wanted.revision)
            case Level.BOUNDED:
                await self._bound(wanted.max_staleness_ms / 1000)
            case Level.STALE_OK:
                pass
        return wanted

    async def ensure_bounded(self, wanted: Consistency = STALE_OK, bound_ms: int | None = None) -> Consistency:
        """Like `ensure`, but a staleness bound applies even if the caller accepts more; by default `bound_s`.

        For every call that releases a secret or a credential. Returns the consistency that was satisfied.
        """
        bound_ms = round(self.bound_s * 1000) if bound_ms is None else bound_ms
        wanted = bounded(wanted, bound_ms)
        await self.ensure(wanted)
        if wanted.level is Level.AT_LEAST:
            # A minimum revision sets no bound on staleness: a partitioned node satisfies it forever.
            await self._bound(bound_ms / 1000)
        return wanted

    async def catch_up(self) -> bool:
        """Runs a read barrier if there is a leader to ask; returns whether it completed."""
        if self._replica.status().leader_id is None:
            return False
        try:
            await self._replica.read_barrier(self._timeout_s)
        except NoQuorum as error:
            detach(error)  # the barrier's future keeps it
            return False
        return True

    async def _barrier(self) -> None:
        try:
            await self._replica.read_barrier(self._timeout_s)
        except NoQuorum as error:
            raise QkmsError(
                "NO_QUORUM",
                f"a linearizable read needs a quorum: {error}; retry, or ask another node",
                retry_after_s=RETRY_AFTER_S,
            ) from error

    async def _reach(self, revision: int) -> None:
        if await self._store.wait_for(lambda state: state.revision >= revision, self._timeout_s):
            return
        raise QkmsError(
            "REVISION_NOT_REACHED",
            f"this node is at revision {self._store.revision}, not yet at {revision}; retry or ask another node",
            retry_after_s=RETRY_AFTER_S,
            revision=self._store.revision,
        )

    async def _bound(self, bound_s: float) -> None:
        if self.within(bound_s):
            return
        try:
            await self._replica.read_barrier(self._timeout_s)
        except NoQuorum as error:
            staleness = self._replica.status().staleness_s
            age = "unknown" if staleness is None else f"{staleness:.1f} s"
            raise QkmsError(
                "TOO_STALE",
                f"this node's state is too old (age {age}, bound {bound_s:g} s) and no quorum "
                "answers; ask another node",
                retry_after_s=RETRY_AFTER_S,
            ) from error

    def within(self, bound_s: float) -> bool:
        """Whether this node's state is at most this old."""
        staleness = self._replica.status().staleness_s
        return staleness is not None and staleness <= bound_s
