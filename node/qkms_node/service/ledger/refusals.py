"""Confirms refusals that follow from this node's copy of the ledger, because clients take a refusal as final.

The copy may lag, or be empty. So the node runs a read barrier, and decides again if the ledger has changed.
Without a quorum, the refusal stands only within the staleness bound, and names its revision: a client that has
seen a later one asks another node. Beyond the bound it becomes TOO_STALE, which is retryable.
"""

import time
from collections.abc import Awaitable, Callable

from qkms.batchable import EMPTY_AT_REVISION, REFUSED_AT_REVISION
from qkms_node.audit.trail import trail
from qkms_node.errors import CommandRefused, InvalidField, QkmsError, Unidentified
from qkms_node.service.ledger.freshness import RETRY_AFTER_S, Freshness
from qkms_node.service.ledger.store import LedgerStore

# Refusals that a later revision can lift. Each is raised before the call has had any effect.
_REVISABLE = frozenset(
    {
        *("PERMISSION_DENIED", "NOT_A_MEMBER", "LEASE_REFUSED", "RECOVERY_CONFLICT"),
        *("KEY_NOT_FOUND", "KEY_DELETED", "KEY_DISABLED", "NO_PRIMARY_VERSION"),
        *("VERSION_NOT_FOUND", "VERSION_CONFLICT", "VERSION_STAGED", "VERSION_DISABLED", "VERSION_TOO_OLD"),
        *("VERSION_COMPROMISED", "VERSION_DESTROYED"),
        *("GRADE_TOO_LOW", "GRADE_NOT_MET", "EXTENSION_NOT_MET", "QBER_TOO_HIGH", "RELAYS_REFUSED"),
        *("SESSION_NOT_FOUND", "POLICY_NOT_FOUND", "ROLE_NOT_FOUND", "TENANT_NOT_FOUND", "MEMBER_NOT_FOUND"),
        *("ISSUER_NOT_FOUND", "LOGIN_REFUSED"),
    }
)


class RefusalCheck:
    """Runs the calls of every listener."""

    def __init__(self, freshness: Freshness, store: LedgerStore) -> None:
        self._freshness = freshness
        self._store = store
        self.ledger_lock = store.lock

    @property
    def revision(self) -> int:
        """The revision of the ledger now."""
        return self._store.revision

    def watch(self) -> Callable[[], bool]:
        """Returns a function that tells whether the ledger is still as it is now."""
        store = self._store
        applied = self._store.applied
        return lambda: store.applied == applied

    async def run[Result](self, call: Callable[[], Awaitable[Result]], revision: int | None = None) -> Result:
        """Returns the result of `call`, which runs again if an outdated ledger refused it. Raises QkmsError.

        `revision`: that of the ledger when the call began, if that was earlier.
        """
        started = time.monotonic()
        revision = self._store.revision if revision is None else revision
        try:
            return await call()
        except QkmsError as refusal:
            if not is_revisable(refusal):
                raise
            # The call may have run a barrier of its own.
            current = self._freshness.within(time.monotonic() - started) or await self._freshness.catch_up()
            if self._store.revision == revision:
                raise (self._mark_if_empty(refusal) if current else self._qualify(refusal, revision)) from None
        if (audited := trail.get()) is not None:
            audited.decisions.clear()
            audited.granted = ()
        revision = self._store.revision
        try:
            return await call()
        except QkmsError as refusal:
            if not is_revisable(refusal):
                raise
            raise (self._mark_if_empty(refusal) if current else self._qualify(refusal, revision)) from None

    def _mark_if_empty(self, refusal: QkmsError) -> QkmsError:
        """Marks a refusal with EMPTY_AT_REVISION if this cluster has never had keys.

        Such a cluster may be waiting for a restore, so the clients of the lost cluster should keep trying.
        """
        with self._store.view() as state:
            if not (state.keys or state.tombstones or state.histories):
                refusal.metadata[EMPTY_AT_REVISION] = str(state.revision)
        return refusal

    def _qualify(self, refusal: QkmsError, revision: int) -> QkmsError:
        """The error for a refusal that no quorum has confirmed."""
        refusal.metadata[REFUSED_AT_REVISION] = str(revision)
        return self.bound(refusal)

    def bound(self, refusal: QkmsError) -> QkmsError:
        """Returns the refusal, or TOO_STALE if it follows from a ledger beyond the staleness bound.
        Thread-safe."""
        if not is_revisable(refusal) or self._freshness.within(self._freshness.bound_s):
            return refusal
        return QkmsError(
            "TOO_STALE",
            f"this node has not caught up with a quorum, so it cannot confirm its refusal ({refusal.code}); "
            "retry, or ask another node",
            retry_after_s=RETRY_AFTER_S,
        )


def is_revisable(error: QkmsError) -> bool:
    """Whether a later revision of the ledger can lift a refusal."""
    if isinstance(error, CommandRefused | Unidentified):
        return False
    # Which context is valid depends on the key's `required_context`.
    return error.code in _REVISABLE or (isinstance(error, InvalidField) and error.field == "context")
