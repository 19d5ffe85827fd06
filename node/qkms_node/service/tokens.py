"""Access tokens: secrets that stand for a principal at listeners for protocols without client certificates."""

import hashlib
import secrets
from collections.abc import Callable
from heapq import nsmallest

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.ledger.access_records import TokenRecord
from qkms_node.ledger.commands import CreateToken, Outcome, RenewToken, RevokeToken
from qkms_node.service.authorization import admit
from qkms_node.service.freshness import LINEARIZABLE, Freshness, Wanted
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.proposer import Proposer

ID_BYTES = 16
PREFIX = "qkms."


def token_id(token_hash: bytes) -> str:
    """The id of the token with this SHA-256."""
    return token_hash[:ID_BYTES].hex()


def drawn() -> str:
    """A new token: 256 random bits as text."""
    return PREFIX + secrets.token_urlsafe(32)


def hashed(token: str) -> bytes:
    """SHA-256 of a token, the only thing that the ledger keeps of it."""
    return hashlib.sha256(token.encode()).digest()


class Tokens:
    """Creates, checks, renews and revokes access tokens."""

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        proposer: Proposer,
        freshness: Freshness,
        now_ms: Callable[[], int],
    ) -> None:
        self._guard = guard
        self._store = store
        self._proposer = proposer
        self._freshness = freshness
        self._now_ms = now_ms

    async def create(self, command: CreateToken) -> Outcome:
        """Creates a token for any principal; for its own, a caller needs no right. Raises QkmsError."""
        if command.principal != command.request.principal:
            self._guard.require(command.request.principal, "tokens.create")
        return await self._proposer.effect(command)

    async def change(self, command: RenewToken | RevokeToken) -> Outcome:
        """Renews or revokes a token, for its principal and for callers with tokens.revoke. Raises QkmsError."""
        principal = command.request.principal
        await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            token = state.tokens.get(command.token_id)
        if token is None or token.principal != principal:
            self._guard.require(principal, "tokens.revoke")
        return await self._proposer.effect(command)

    async def page(self, principal: str, after: str, limit: int, wanted: Wanted) -> list[TokenRecord]:
        """Returns up to `limit` tokens by id, after `after`. Raises QkmsError."""
        await admit(self._guard, self._freshness, wanted, principal, "tokens.list")
        with self._store.view() as state:
            return [
                state.tokens[name] for name in nsmallest(limit, (name for name in state.tokens if name > after))
            ]

    async def find(self, token: str) -> TokenRecord | None:
        """Like `known`, but also finds a token that another node has just created or renewed."""
        record = self.known(token)
        if record is None and token.startswith(PREFIX) and await self._freshness.catch_up():
            return self.known(token)
        return record

    def known(self, token: str) -> TokenRecord | None:
        """The record of a token that is valid now; None if there is none.

        Raises QkmsError TOO_STALE if this node cannot tell, because it may have missed a revocation.
        """
        if not self._freshness.within(self._freshness.bound_s):
            raise QkmsError(
                "TOO_STALE", "this node has no contact to the others and accepts no tokens; use another node", 1.0
            )
        with self._store.view() as state:
            record = state.tokens.get(token_id(hashed(token)))
        return record if record is not None and record.expire_ms > self._now_ms() else None
