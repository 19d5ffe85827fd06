"""Sends many calls in few messages.

Each call is a flow of its own, so it is retried and decoded exactly as if it were made alone. Calls to the same
node are combined, up to the maximum size of a message; a single remaining call becomes a separate RPC.
"""

from collections.abc import Sequence
from typing import Any

from qkms.batchable import BY_PATH, MAX_BATCH_BYTES, MAX_BATCH_CALLS
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import AnswerNotUnderstood, BatchFull, DeadlineExceeded, QkmsError, Unavailable
from qkms_client.transport.flow import Event, Flow, Pause, Race, Send
from qkms_client.transport.methods import method_of
from qkms_client.transport.status import QUEUED, event_of
from qkms_client.types.tracebacks import clear_locals

CALL_TIMEOUT_SHARE = 0.9
"""Share of a message's time limit that each of its calls gets, so that a slow call does not delay the others too
long.
"""


def run(flows: Sequence[Flow[Any]]) -> Flow[list[Any]]:
    """Runs flows of batchable methods to completion. Returns each result or QkmsError, in order.

    Raises errors that a flow raises before it sends anything, such as ValueError for invalid arguments.
    """
    calls = [_Call(flow) for flow in flows]
    while True:
        sending = [call for call in calls if isinstance(call.step, Send)]
        pausing = [call for call in calls if isinstance(call.step, Pause)]
        if checking := [call for call in sending if call.step.method.path not in BY_PATH]:
            yield from _check(checking)
        elif sending:
            message = _select_batch(sending)
            chosen = set(message)
            node = message[0].step.endpoint
            others = [call for call in sending if call not in chosen and call.step.endpoint == node]
            event = yield from _send(message)
            if isinstance(event.error, Unavailable | DeadlineExceeded):
                # Otherwise each further message would wait for this node as well.
                for call in others:
                    call.advance(Event(event.time, error=_copy(event.error)))
        elif pausing:
            event = yield Pause(max(call.step.seconds for call in pausing if isinstance(call.step, Pause)))
            for call in pausing:
                call.advance(event)
                if isinstance(call.step, Race):  # before the other calls choose their node
                    call.advance((yield call.step))
        else:
            return [call.result for call in calls]


class _Call:
    """A flow and the step it is waiting for; None at its end."""

    def __init__(self, flow: Flow[Any]) -> None:
        self._flow = flow
        self.result: Any = None
        self.step: Any = next(flow)

    def advance(self, event: Event) -> None:
        try:
            self.step = self._flow.send(event)
        except StopIteration as done:
            self.step = None
            self.result = done.value
        except QkmsError as error:
            self.step = None
            clear_locals(error)  # the caller may raise it
            self.result = error


def _check(calls: list[_Call]) -> Flow[None]:
    """Asks a node once for what several calls must know before they are sent there."""
    step: Send = calls[0].step
    event = yield step
    for call in calls:
        if (call.step.endpoint, call.step.request) == (step.endpoint, step.request):
            call.advance(event if event.error is None else Event(event.time, error=_copy(event.error)))


def _select_batch(sending: list[_Call]) -> list[_Call]:
    """A message has one node and one metadata, which marks calls whose secrets leave their site."""
    first = sending[0].step
    room = MAX_BATCH_BYTES
    chosen = []
    for call in sending:
        # 16 bytes: the tags and lengths around a request.
        size = call.step.request.ByteSize() + 16
        if (call.step.endpoint, call.step.metadata) != (first.endpoint, first.metadata) or size > room:
            continue
        room -= size
        chosen.append(call)
        if len(chosen) == MAX_BATCH_CALLS:
            break
    # A request that fits no batch goes alone, and meets the node's own limits.
    return chosen or sending[:1]


def _send(calls: list[_Call]) -> Flow[Event]:
    """Sends the calls in one message, passes each its response, and returns the event of the message."""
    first: Send = calls[0].step
    if len(calls) == 1:
        event = yield first
        calls[0].advance(event)
        return event
    timeout = max(call.step.timeout for call in calls)
    request = pb.BatchRequest(
        calls=[BY_PATH[call.step.method.path].call(call.step.request) for call in calls],
        timeout_ms=max(1, int(timeout * CALL_TIMEOUT_SHARE * 1000)),
    )
    event = yield Send(
        first.endpoint, method_of(request, pb.BatchResponse), request, timeout, metadata=first.metadata
    )
    for call, one in zip(calls, _events(event, len(calls)), strict=True):
        # A call whose response did not fit goes into the next message; the first response always fits.
        if not isinstance(one.error, BatchFull):
            call.advance(one)
    return event


def _events(event: Event, count: int) -> list[Event]:
    if event.error is not None:
        # One copy for each call: a flow records the node and the request id on its error.
        return [Event(event.time, error=_copy(event.error)) for _ in range(count)]
    response = event.response
    if isinstance(response, pb.BatchResponse) and len(response.answers) == count:
        events = [event_of(answer, event.time) for answer in response.answers]
        if any(one.error is None for one in events):
            for one in events:
                if isinstance(one.error, DeadlineExceeded):
                    one.error.metadata = {**one.error.metadata, QUEUED: "true"}
        return events
    return [
        Event(event.time, error=AnswerNotUnderstood("the response to a batch has the wrong number of results"))
        for _ in range(count)
    ]


def _copy(error: QkmsError) -> QkmsError:
    return type(error)(
        error.message,
        reason=error.reason,
        metadata=error.metadata,
        retry_after=error.retry_after,
        fields=error.fields,
    )
