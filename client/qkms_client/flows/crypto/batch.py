"""Sends many calls in few messages.

Each call is a flow of its own, so it is retried and decoded exactly as if it were made alone. Calls to the same
node are combined, up to the maximum size of a message; a single remaining call becomes a separate RPC.

A flow for each call costs more than its cipher, so most items of a batch first try the way of `listed`.
"""

from collections.abc import Sequence
from itertools import filterfalse
from typing import Any

from qkms.batchable import BY_PATH, MAX_BATCH_BYTES, MAX_BATCH_CALLS
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import AnswerNotUnderstood, BatchFull, DeadlineExceeded, QkmsError, Unavailable
from qkms_client.transport.failures.status import QUEUED, event_of
from qkms_client.transport.flow import Event, Flow, Pause, Race, Send
from qkms_client.transport.methods import method_of
from qkms_client.types.tracebacks import clear_locals

CALL_TIMEOUT_SHARE = 0.9
"""Share of a message's time limit that each of its calls gets, so that a slow call does not delay the others too
long.
"""
FRAMING_BYTES = 16
"""The tags and lengths around a request in a message."""


def run(flows: Sequence[Flow[Any]]) -> Flow[list[Any]]:
    """Runs flows of batchable methods to completion. Returns each result or QkmsError, in order.

    Raises errors that a flow raises before it sends anything, such as ValueError for invalid arguments.
    """
    everyone = [_Call(flow) for flow in flows]
    start = yield Pause(0)
    for call in everyone:
        call.advance(start)
        if isinstance(call.step, Race):  # before the other calls choose their node
            call.advance((yield call.step))
    calls = everyone
    while True:
        for call in calls:
            while isinstance(call.step, Race):  # the profile has got other endpoints
                call.advance((yield call.step))
        calls = [call for call in calls if call.step is not None]
        sending = [call for call in calls if isinstance(call.step, Send)]
        pausing = [call for call in calls if isinstance(call.step, Pause)]
        if checking := [call for call in sending if call.step.method.path not in BY_PATH]:
            yield from _check(checking)
        elif sending:
            yield from _send_in_turn(sending)
        elif pausing:
            event = yield Pause(max(call.step.seconds for call in pausing if isinstance(call.step, Pause)))
            for call in pausing:
                call.advance(event)
                if isinstance(call.step, Race):  # before the other calls choose their node
                    call.advance((yield call.step))
        elif calls:
            raise TypeError(f"a batch cannot perform the step {type(calls[0].step).__name__}")
        else:
            return [call.result for call in everyone]


class _Call:
    """A flow, and the step for which it waits. The step is None once the flow has its result."""

    result: Any = None

    def __init__(self, flow: Flow[Any]) -> None:
        self._flow = flow
        self.step: Any = next(flow)

    def advance(self, event: Event) -> None:
        """Passes the result of its step to the flow."""
        try:
            self.step = self._flow.send(event)
        except StopIteration as done:
            self.step = None
            self.result = done.value
        except QkmsError as error:
            clear_locals(error)  # the caller may raise it
            self.step = None
            self.result = error

    def deliver(self, event: Event) -> None:
        """Passes on the result of an attempt, unless the response has not fitted. The next message then has it."""
        if not isinstance(event.error, BatchFull):
            self.advance(event)


def _check(calls: list[_Call]) -> Flow[None]:
    """Sends the first call's preliminary request, and gives the result to all calls that wait for the same."""
    step: Send = calls[0].step
    event = yield step
    for call in calls:
        if (call.step.endpoint, call.step.request) == (step.endpoint, step.request):
            call.advance(event if event.error is None else Event(event.time, error=copy_error(event.error)))


def _send_in_turn(sending: list[_Call]) -> Flow[None]:
    """Sends one message after another, until one of them leaves a call without its result.

    Only then does `run` look at all calls again. After every message, that would take quadratic time.
    """
    while sending:
        message = _select_batch(sending)
        node = message[0].step.endpoint
        sending = list(filterfalse(set(message).__contains__, sending))
        event = yield from _send(message)
        if isinstance(event.error, Unavailable | DeadlineExceeded):
            for call in sending:
                if call.step.endpoint == node:  # otherwise each further message would wait for this node as well
                    call.deliver(*split_event(event, 1))
            return
        if any(call.step is not None for call in message):
            return


def _select_batch(sending: list[_Call]) -> list[_Call]:
    """Returns the calls that can share one message with the first.

    They must go to the same node, and have the same metadata, which marks calls whose secrets leave their site.
    """
    first = sending[0].step
    room = MAX_BATCH_BYTES
    chosen = []
    for call in sending:
        size = call.step.request.ByteSize() + FRAMING_BYTES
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
    request = pb.BatchRequest()
    add = request.calls.add
    for call in calls:
        getattr(add(), BY_PATH[call.step.method.path].call_field).CopyFrom(call.step.request)
    timeout = max(call.step.timeout for call in calls)
    limit_calls(request, timeout)
    method = method_of(request, pb.BatchResponse)
    event = yield Send(first.endpoint, method, request, timeout, metadata=first.metadata, address=first.address)
    for call, own in zip(calls, split_event(event, len(calls)), strict=True):
        call.deliver(own)
    return event


def limit_calls(request: pb.BatchRequest, timeout: float) -> None:
    """Gives the calls of a message their share of the time that its attempt has."""
    request.timeout_ms = max(1, int(timeout * CALL_TIMEOUT_SHARE * 1000))


def split_event(event: Event, count: int) -> list[Event]:
    """Returns the result of each of the `count` calls in a message, from the result of the message."""
    if event.error is not None:
        # One copy for each call: a flow records the node and the request id on its error.
        return [Event(event.time, error=copy_error(event.error)) for _ in range(count)]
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


def copy_error(error: QkmsError) -> QkmsError:
    """Returns an equal error, for another call."""
    return type(error)(
        error.message,
        reason=error.reason,
        metadata=error.metadata,
        retry_after=error.retry_after,
        fields=error.fields,
    )
