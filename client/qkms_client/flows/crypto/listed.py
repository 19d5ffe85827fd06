"""Sends the like items of a batch as lists, which costs both sides a fraction of a call for each item.

A message is one call, and is retried as a whole if a node serves none of it. Once a node has served a part, only
the rest is retried, each item as if it were made alone (`batch`). That way also serves the methods that have no
lists, and nodes before 0.14.0, which refuse a list without running it.

Suppose that 1,000 items decrypt, three ciphertexts are damaged, and a rate limit stops the last 100. One message
settles 900 items, three of them with an error. The other 100 wait for the rate limit.
"""

from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any

from qkms.batchable import LISTED_FIELD, STATUS_FIELD
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import AnswerNotUnderstood, DeadlineExceeded, QkmsError, RevisionNotReached
from qkms_client.errors.base import make_false
from qkms_client.flows.crypto import batch
from qkms_client.flows.crypto.item_lists import Group, Item, Packed, pack, unpack
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.calls.shared_state import NO_RESPONSE
from qkms_client.transport.failures.outdated import unless_emptied, unless_outdated
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.transport.failures.status import QUEUED, UNAUTHENTICATED, error_of_status
from qkms_client.transport.flow import Event, Flow, Pause, Send
from qkms_client.types.tracebacks import clear_locals


def run(shared: SharedState, items: Sequence[Item[Any]], timeout: float | None) -> Flow[list[Any]]:
    """Returns the result or QkmsError of each item. Raises ValueError before anything is sent."""
    messages, unlisted = pack(items) if len(items) > 1 else ([], [*range(len(items))])
    for position in unlisted if messages else ():
        next(items[position].start(shared, timeout))  # only to check its arguments
    results: list[Any] = [None] * len(items)
    allowed = shared.timeout if timeout is None else timeout
    least = min(allowed, shared.attempt_timeout)  # every call gets its first attempt
    now = (yield Pause(0)).time
    deadline = now + allowed
    silence = None
    while messages:
        outcome = _Outcome(shared, messages.pop(0), results)
        try:
            if silence is not None:
                raise silence  # otherwise each further message would wait as long
            yield from outcome.send(max(deadline - now, least), may_retry=now < deadline)
        except QkmsError as error:
            clear_locals(error)  # the caller may raise it
            silence = error if isinstance(error, NO_RESPONSE) and QUEUED not in error.metadata else None
            outcome.fail(error)
        now = (yield Pause(0)).time
        unlisted += outcome.untried + (outcome.unsettled if now < deadline else [])
        if outcome.is_settled:
            deadline = now + allowed
    if unlisted:
        flows = [items[position].start(shared, max(deadline - now, least)) for position in unlisted]
        for position, result in zip(unlisted, (yield from batch.run(flows)), strict=True):
            results[position] = result
    return results


class _Outcome:
    """Sends one message, and writes the results of its items into those of the batch.

    Attributes:
        untried: The items whose list the node has not taken, or whose results have not fitted.
        unsettled: The items with an error that a retry may overcome.
    """

    def __init__(self, shared: SharedState, message: Packed, results: list[Any]) -> None:
        self._shared = shared
        self._message = message
        self._results = results
        self._seen = shared.token.revision
        self._has_served = False
        self.untried: list[int] = []
        self.unsettled: list[int] = []
        self.is_settled = False

    def send(self, timeout: float, *, may_retry: bool) -> Flow[None]:
        """Makes the call, and reads each response before the call judges it. Raises QkmsError."""
        request = self._message.request
        count = sum(len(group.positions) for group in self._message.groups)
        with closing(call(self._shared, request, pb.BatchResponse, timeout=timeout)) as flow:
            step = next(flow)
            while True:
                if not (isinstance(step, Send) and step.request is request):
                    event = yield step
                else:
                    batch.limit_calls(request, step.timeout)
                    event = yield step
                    if isinstance(event.response, pb.BatchResponse):
                        self._read(event.response, step.endpoint)
                        if may_retry and len(self.unsettled) == count:
                            event = Event(event.time, error=self._results[self.unsettled[0]])
                try:
                    step = flow.send(event)
                except StopIteration:
                    break
        self._shared.router.count_items(count - 1)
        self.is_settled = not self.unsettled

    def fail(self, error: QkmsError) -> None:
        """Gives all items the error of the whole message."""
        self.untried, self.unsettled = [], []
        for group in self._message.groups:
            self._put_error(group, group.positions, error, error.endpoint)

    def _read(self, response: pb.BatchResponse, endpoint: str) -> None:
        """Raises AnswerNotUnderstood unless each item has exactly one result."""
        self.untried, self.unsettled = [], []
        served = (part.answer for answer in response.answers for part in answer.listed.parts)
        self._has_served = any(answer.WhichOneof("answer") != STATUS_FIELD for answer in served)
        try:
            for group, answer in zip(self._message.groups, response.answers, strict=True):
                if answer.WhichOneof("answer") != LISTED_FIELD:
                    self.untried += group.positions
                    continue
                parts = [(part, part.positions[:]) for part in answer.listed.parts]
                if sorted([at for _, own in parts for at in own]) != [*range(len(group.positions))]:
                    raise ValueError
                for part, own in parts:
                    self._read_part(group, [group.positions[at] for at in own], part, endpoint)
        except ValueError:
            raise AnswerNotUnderstood("the response to a batch has the wrong number of results") from None

    def _read_part(self, group: Group, positions: list[int], part: pb.ListedPart, endpoint: str) -> None:
        """Judges a part as `Attempts` judges the response to a single call. Raises ValueError."""
        method = group.kind.method
        seen = self._seen if group.kind.consistency is None else self._shared.token.history
        field = part.answer.WhichOneof("answer")
        if field == STATUS_FIELD:
            error = unless_emptied(unless_outdated(error_of_status(part.answer.status), seen), self._seen)
            if isinstance(error, DeadlineExceeded) and self._has_served:  # so these items have only waited
                error.metadata[QUEUED] = "true"
        elif field != method:
            raise ValueError
        elif (revision := (response := getattr(part.answer, field)).header.revision) < seen:
            error = RevisionNotReached(
                f"{endpoint} responded from revision {revision}, older than {seen}, which this client has seen"
            )
        else:
            for position, result in zip(positions, unpack(method, response, part.lists), strict=True):
                self._results[position] = result
            return
        self._put_error(group, positions, error, endpoint)
        if verdict(error) is not Verdict.REFUSED or UNAUTHENTICATED in error.metadata:
            self.unsettled += positions

    def _put_error(self, group: Group, positions: Iterable[int], error: QkmsError, endpoint: str | None) -> None:
        for position in positions:
            own = self._results[position] = batch.copy_error(error)
            own.endpoint = endpoint
            own.advice = error.advice
            if group.kind.method in ("verify", "verify_mac"):
                make_false(own)
