"""Hands a command to Raft, and tells the caller truthfully what became of it.

Raft carries only bytes and knows nothing of keys. The proposer encodes a command, waits until this node has
applied it, and decodes the outcome. A rotation can end in four ways:

- The ledger has applied it, and the key has a new version.
- The ledger has refused it, for example because the key is disabled. Nothing has changed.
- It was certainly not committed (NO_QUORUM or NOT_COMMITTED). Nothing has changed, and a retry may succeed.
- Its fate is not known (OUTCOME_UNKNOWN), for example because the leader died after receiving it.

The last two must never be confused. After an unknown outcome, only a retry with the same request id is safe.
"""

import hashlib
from collections.abc import Callable

from qkms_node.consensus.model.replica import NoQuorum, NotCommitted, OutcomeUnknown, Replica
from qkms_node.errors import CommandRefused, QkmsError
from qkms_node.ledger.commands import AnyCommand, ClientCommand, Outcome, Request, decode_outcome, encode_command

RETRY_AFTER_S = 0.2


def make_request(request_id: str, principal: str, method: str, canonical: bytes) -> Request:
    """Identifies a mutation. `canonical` is the deterministic encoding of the request without its id.

    The fingerprint includes the principal, so that nobody can read another's outcome by guessing a request_id.
    """
    digest = hashlib.sha256()
    for part in (principal.encode(), method.encode(), canonical):
        digest.update(len(part).to_bytes(4, "big"))
        digest.update(part)
    return Request(request_id, digest.digest(), principal)


class Proposer:
    """Proposes commands and reads their outcomes.

    Args:
        timeout_s: How long a proposal may take.
        decided_within_s: How stale this node's ledger may be when it authorises a client's command.
        check: Returns the command to propose, or raises QkmsError if it must not be proposed.
    """

    def __init__(
        self,
        replica: Replica,
        timeout_s: float,
        decided_within_s: float = 30.0,
        check: Callable[[AnyCommand], AnyCommand] = lambda command: command,
    ) -> None:
        self.check = check
        self._replica = replica
        self._timeout_s = timeout_s
        self._decided_within_s = decided_within_s

    async def submit(self, command: AnyCommand) -> Outcome:
        """Returns the ledger's outcome, even if that is a refusal.

        Raises:
            QkmsError: There is no outcome (NO_QUORUM, NOT_COMMITTED or OUTCOME_UNKNOWN), or `check` has refused.
        """
        command = self.check(command)
        try:
            if isinstance(command, ClientCommand):
                await self._require_recent_state()
            return decode_outcome(await self._replica.propose(encode_command(command), self._timeout_s))
        except NoQuorum as error:
            raise QkmsError("NO_QUORUM", f"nothing was written: {error}", retry_after_s=RETRY_AFTER_S) from error
        except NotCommitted as error:
            raise QkmsError(
                "NOT_COMMITTED", f"nothing was written: {error}", retry_after_s=RETRY_AFTER_S
            ) from error
        except OutcomeUnknown as error:
            raise QkmsError(
                "OUTCOME_UNKNOWN",
                f"it is not known whether the write took effect: {error}; "
                "retry with the same request_id to learn the outcome",
                retry_after_s=RETRY_AFTER_S,
            ) from error

    async def _require_recent_state(self) -> None:
        """Requires that the command was authorised on a recent ledger state.

        After a partition longer than the bound, this node may have missed a revocation. It must catch up
        before it proposes anything. Raises NoQuorum, NotCommitted.
        """
        staleness_s = self._replica.status().staleness_s
        if staleness_s is None or staleness_s > self._decided_within_s:
            await self._replica.read_barrier(self._timeout_s)
            raise NotCommitted(
                "this node has only just caught up with the quorum and must authorise the call again"
            )

    async def execute(self, command: AnyCommand) -> Outcome:
        """Like `submit`, but raises a refusal as QkmsError with its code."""
        return require_accepted(await self.submit(command))


def require_accepted(outcome: Outcome) -> Outcome:
    """Returns the outcome, or raises its refusal as QkmsError."""
    if outcome.code:
        wait_ms = outcome.metadata.get("wait_ms")
        retry_after_s = int(wait_ms) / 1000 if wait_ms else None
        raise CommandRefused(outcome.code, outcome.message, retry_after_s, **outcome.metadata)
    return outcome
