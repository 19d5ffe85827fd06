"""Sends many calls in few messages.

Each call is a flow of its own, so it is retried and decoded exactly as if it were made alone. Calls to the same
node are combined, up to the maximum size of a message; a single remaining call becomes a separate RPC.

Choosing a node and judging its response costs more than the rest of a call, so adjacent calls of one method share
their first attempt. Of 64 decryptions, only the first runs that logic, and the other 63 are its followers. If its
response is accepted, so is every response from the same node and revision. If the tenth is refused, the tenth call
starts after all, and gets that refusal as the result of its own first attempt. So the refusal is audited once.
"""

from collections.abc import Sequence
from itertools import filterfalse, islice
from typing import Any

from google.protobuf.message import Message

from qkms.batchable import BY_PATH, MAX_BATCH_BYTES, MAX_BATCH_CALLS
from qkms.crypto.limits import MAX_DATA_BYTES
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import AnswerNotUnderstood, BatchFull, DeadlineExceeded, QkmsError, Unavailable
from qkms_client.transport.failures.status import QUEUED, event_of
from qkms_client.transport.flow import Event, Flow, Offer, Pause, Race, Send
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
    yield from _start(everyone)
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

    followers: Sequence[_Call] = ()
    """The calls that share this one's first attempt. Each still waits at its Offer."""
    follower_bytes = 0
    begun = 0.0
    result: Any = None

    def __init__(self, flow: Flow[Any]) -> None:
        self._flow = flow
        self.step: Any = next(flow)

    @property
    def count(self) -> int:
        """The number of requests that this call adds to a message."""
        return 1 + len(self.followers)

    def advance(self, event: Event) -> None:
        """Passes the result of its step to the flow."""
        try:
            self.step = self._flow.send(event)
            while isinstance(self.step, Offer):  # further calls of the same flow share nothing
                self.step = self._flow.send(Event(event.time))
        except StopIteration as done:
            self.step = None
            self.result = done.value
        except QkmsError as error:
            clear_locals(error)  # the caller may raise it
            self.step = None
            self.result = error

    def deliver(self, events: Sequence[Event]) -> None:
        """Passes the results of an attempt to this call and its followers, which are independent from then on."""
        sent: Send = self.step
        followers = self.followers
        self.followers = ()
        self.follower_bytes = 0
        own: Any = events[0].response
        kind = sent.method.response
        revision = own.header.revision if type(own) is kind else None
        alike = []
        different = []
        for follower, event in zip(followers, events[1:], strict=True):
            response: Any = event.response
            if type(response) is kind and response.header.revision == revision:
                alike.append((follower, event))
            else:
                different.append((follower, event))
        # These start first, because a result changes the revision seen and the nodes that may be asked.
        started = self._start_followers(different, sent)
        self._take(events[0])
        if self.step is None and not isinstance(self.result, QkmsError):
            for follower, event in alike:
                follower.advance(event)
        else:
            started += self._start_followers(alike, sent)
        for follower, event in started:
            follower._take(event)

    def _start_followers(self, results: list[tuple[_Call, Event]], sent: Send) -> list[tuple[_Call, Event]]:
        """Starts followers that must judge their own result. Returns those whose first attempt is the one sent."""
        started = []
        for follower, event in results:
            follower.advance(Event(self.begun, endpoint=sent.endpoint))
            if _is_batchable(follower.step) and follower.step.endpoint == sent.endpoint:
                started.append((follower, event))
        return started

    def _take(self, event: Event) -> None:
        # A call whose response did not fit goes into the next message; the first response always fits.
        if not isinstance(event.error, BatchFull):
            self.advance(event)


def _start(calls: list[_Call]) -> Flow[None]:
    """Starts the calls, except those that can follow an earlier one in the same message."""
    start = yield Pause(0)
    leader: _Call | None = None
    followers: list[_Call] = []
    room = 0
    for position, call in enumerate(calls):
        offer = call.step if isinstance(call.step, Offer) else None
        if offer and leader and offer.response is leader.step.method.response and position % MAX_BATCH_CALLS:
            size = offer.request.ByteSize() + FRAMING_BYTES
            # A larger request must check its own size.
            if size <= MAX_DATA_BYTES and leader.follower_bytes + size <= room:
                followers.append(call)
                leader.follower_bytes += size
                continue
        call.advance(start)
        if isinstance(call.step, Race):  # before the other calls choose their node
            call.advance((yield call.step))
        leader = call if offer and _is_batchable(call.step) else None
        if leader:
            leader.followers = followers = []
            leader.begun = start.time
            room = MAX_BATCH_BYTES - leader.step.request.ByteSize() - FRAMING_BYTES


def _is_batchable(step: object) -> bool:
    return isinstance(step, Send) and step.method.path in BY_PATH


def _check(calls: list[_Call]) -> Flow[None]:
    """Sends the first call's preliminary request, and gives the result to all calls that wait for the same."""
    step: Send = calls[0].step
    event = yield step
    for call in calls:
        if (call.step.endpoint, call.step.request) == (step.endpoint, step.request):
            call.advance(event if event.error is None else Event(event.time, error=_copy(event.error)))


def _send_in_turn(sending: list[_Call]) -> Flow[None]:
    """Sends one message after another, until one of them leaves a call without its result.

    Only then does `run` look at all calls again. After every message, that would take quadratic time.
    """
    while sending:
        message = _select_batch(sending)
        node = message[0].step.endpoint
        sent = [each for call in message for each in (call, *call.followers)]
        sending = list(filterfalse(set(message).__contains__, sending))
        event = yield from _send(message)
        if isinstance(event.error, Unavailable | DeadlineExceeded):
            for call in sending:
                if call.step.endpoint == node:  # otherwise each further message would wait for this node as well
                    call.deliver(split_event(event, call.count))
            return
        if any(call.step is not None for call in sent):
            return


def _select_batch(sending: list[_Call]) -> list[_Call]:
    """Returns the calls that can share one message with the first.

    They must go to the same node, and have the same metadata, which marks calls whose secrets leave their site.
    """
    first = sending[0].step
    room = MAX_BATCH_BYTES
    count = 0
    chosen = []
    for call in sending:
        if call.follower_bytes > room:  # this spares `ByteSize`, which encodes the request
            continue
        size = call.step.request.ByteSize() + FRAMING_BYTES + call.follower_bytes
        if (call.step.endpoint, call.step.metadata) != (first.endpoint, first.metadata) or size > room:
            continue
        count += call.count
        if count > MAX_BATCH_CALLS:
            break
        room -= size
        chosen.append(call)
    # A request that fits no batch goes alone, and meets the node's own limits.
    return chosen or sending[:1]


def _send(calls: list[_Call]) -> Flow[Event]:
    """Sends the calls in one message, passes each its response, and returns the event of the message."""
    first: Send = calls[0].step
    if len(calls) == 1 and not calls[0].followers:
        event = yield first
        calls[0].advance(event)
        return event
    request = pb.BatchRequest()
    for call in calls:
        add_requests(request, call.step.method.path, [each.step.request for each in (call, *call.followers)])
    event = yield build_send(first, request, max(call.step.timeout for call in calls))
    events = iter(split_event(event, len(request.calls)))
    for call in calls:
        call.deliver(list(islice(events, call.count)))
    return event


def add_requests(batch: pb.BatchRequest, path: str, requests: Sequence[Message]) -> None:
    """Appends requests for the method with this path to a message."""
    field = BY_PATH[path].call_field
    add = batch.calls.add
    for request in requests:
        getattr(add(), field).CopyFrom(request)


def build_send(first: Send, batch: pb.BatchRequest, timeout: float) -> Send:
    """Returns the step that sends a message to the node of its `first` call."""
    batch.timeout_ms = max(1, int(timeout * CALL_TIMEOUT_SHARE * 1000))
    method = method_of(batch, pb.BatchResponse)
    return Send(first.endpoint, method, batch, timeout, metadata=first.metadata, address=first.address)


def split_event(event: Event, count: int) -> list[Event]:
    """Returns the result of each of the `count` calls in a message, from the result of the message."""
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
