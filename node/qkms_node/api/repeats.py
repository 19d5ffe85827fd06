"""Recognises a retry that differs from the first request in one field, which its sender looked up or generated.

For example, a job rotates a key with the precondition that version 3 is primary, and is then restarted. It reads
the primary version again, and sends the same request id with the precondition 4. The node cannot tell that from a
mistake, and refuses. But the refusal names the first value, 3, with which the client gets the stored response.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any

from qkms_node.api.convert.header import mutation_request
from qkms_node.errors import CommandRefused, QkmsError
from qkms_node.ledger.commands import Outcome, decode_outcome
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.state import State
from qkms_node.service.ledger.store import LedgerStore

MAX_CANDIDATES = 1_000
"""How many values are tried for a field. Each takes a few microseconds."""

Candidates = Callable[[State, Outcome], Iterable[int | bytes]]
"""Lists the values that a field may have had in the request with this outcome, the most likely first."""


class Repeats:
    """Finds the first value by trying candidates: the ledger remembers only the fingerprint of a request.

    The fingerprint includes the principal, so nobody else learns anything.
    """

    def __init__(self, store: LedgerStore) -> None:
        self._store = store

    @contextmanager
    def recognise(self, principal: str, request: Any, field: str, candidates: Candidates) -> Iterator[None]:
        """Adds the first request's value of `field` to a REQUEST_ID_REUSED error that the block raises.

        It does so only if `request` differs from the first request in nothing else.
        """
        try:
            yield
        except QkmsError as error:
            if error.code != "REQUEST_ID_REUSED":
                raise
            first = self._find_first(principal, request, field, candidates)
            if first is None:
                raise
            text = first.hex() if isinstance(first, bytes) else str(first)
            raise CommandRefused(
                error.code,
                f"request_id {request.request_id} has already taken effect, with {field} {text}; "
                "send it with that value to get its response",
                None,
                **error.metadata,
                **{field: text},
            ) from None

    def _find_first(self, principal: str, request: Any, field: str, candidates: Candidates) -> int | bytes | None:
        with self._store.view() as state:
            known = state.requests.get(mutation_request(principal, request).request_id)
            if known is None:
                return None
            values = list(islice(candidates(state, decode_outcome(known.outcome)), MAX_CANDIDATES))
        trial = type(request)()
        trial.CopyFrom(request)
        for value in values:
            setattr(trial, field, value)
            if mutation_request(principal, trial).fingerprint == known.fingerprint:
                return value
        return None


def list_primaries(state: State, outcome: Outcome) -> Iterator[int]:
    """Yields the versions that may have been primary before a rotation or activation.

    They include the outcome's own version, which may have been active already.
    """
    if outcome.key is None or outcome.version is None:
        return
    number = outcome.version.version
    yield 0
    # These do not depend on the key, which may have been deleted.
    yield from range(number, 0, -1)[: MAX_CANDIDATES // 10]
    # Beyond aborted versions, and the gap that a new history leaves.
    key_id = outcome.key.key_id
    earlier = [n for n in iterate_numbers(state, key_id) if n < number and state.versions[key_id, n].activate_ms]
    yield from reversed(earlier)


def list_epochs(state: State, _: Outcome) -> Iterable[int]:
    """The active epoch at the time of a request for a new root."""
    return range(state.active_epoch, -1, -1)


def list_join_tokens(state: State, outcome: Outcome) -> Iterator[bytes]:
    """The hash of an added member's join token, unless a later request has replaced it."""
    if outcome.member is not None and (token := state.join_tokens.get(outcome.member.node_id)):
        yield token.token_hash
