"""Batch and Stream of CryptoService: many calls in one message, or over one stream.

Each call takes the pipeline like its unary equivalent, and the items of a ListedCall take it together
(`api.batch`).

A stream is read only while it has a free slot, so HTTP/2
flow control slows down callers that send faster than the node responds, or that do not read. Its responses are
sent as they complete, in any order.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from itertools import chain, islice, repeat
from typing import Any

from qkms.batchable import BY_FIELD, LISTED, LISTED_FIELD, MAX_BATCH_CALLS, MAX_BATCH_ITEMS
from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.batch import Batch, Item, build_call
from qkms_node.api.call import AnyCall, Call
from qkms_node.api.caller import Caller
from qkms_node.api.convert.header import Headers
from qkms_node.api.convert.item_lists import fill_lists, read_items
from qkms_node.api.errors import status_message
from qkms_node.api.handlers.crypto import CryptoHandlers
from qkms_node.api.handlers.crypto_items import Served
from qkms_node.api.operations import Handlers, Operation, read
from qkms_node.api.pipeline import Pipeline
from qkms_node.audit.trail import trail
from qkms_node.errors import InvalidField, QkmsError, discard_outcome
from qkms_node.service.crypto.encryption import read_version
from qkms_node.service.ledger.freshness import STALE_OK

MAX_STREAM_CALLS = 64
"""The maximum number of concurrent calls of one stream."""

MAX_ANSWER_BYTES = 3 * 1024 * 1024
"""The maximum size of the answers in one BatchResponse: by default, gRPC clients accept messages up to 4 MiB."""

DEFAULT_TIMEOUT_MS = 60_000


class BatchHandlers(Handlers):
    """Serves Batch and Stream. They need no permission themselves, because each call in them is authorized."""

    SERVICE = "CryptoService"

    def __init__(self, pipeline: Pipeline, crypto: CryptoHandlers, headers: Headers) -> None:
        self._pipeline = pipeline
        self._headers = headers
        self._by_field: dict[str, Operation[Any, Any]] = {
            field: getattr(crypto, batched.method) for field, batched in BY_FIELD.items()
        }
        self._listed = {
            field: _take_items(self._by_field[field], getattr(crypto.items, field)) for field in LISTED
        }
        self._readers: set[asyncio.Task[None]] = set()
        self._closing = False

    def close(self) -> None:
        """Stops reading from streams; they answer the calls already read and end with SHUTTING_DOWN."""
        self._closing = True
        for reader in self._readers:
            reader.cancel()

    @read(rarely_waits=True)
    async def Batch(self, caller: Caller, request: pb.BatchRequest) -> pb.BatchResponse:
        count = len(request.calls)
        if not 1 <= count <= MAX_BATCH_CALLS:
            raise InvalidField("calls", f"has {count} calls; a batch takes 1 to {MAX_BATCH_CALLS}")
        if (weight := sum(map(_weigh, request.calls))) > MAX_BATCH_ITEMS:
            raise InvalidField("calls", f"count as {weight} items; a batch takes up to {MAX_BATCH_ITEMS}")
        calls = [self._read_items(call) for call in request.calls]
        items = _refuse_excess(chain.from_iterable(items for _, items in calls))
        batch = Batch(caller, items, _get_outer_call(), _read_timeout(request))
        results = iter(await self._pipeline.run_batch(batch))
        response = pb.BatchResponse(header=self._headers.make(STALE_OK))
        add = response.answers.add
        for call, (field, own) in zip(request.calls, calls, strict=True):
            if field == LISTED_FIELD:
                _fill_parts(add().listed, _read_field(call.listed), list(islice(results, len(own))))
            else:
                _fill(add(), field, next(results))
        if response.ByteSize() > MAX_ANSWER_BYTES:
            _trim(response)
        return response

    @read()
    async def Stream(
        self, caller: Caller, requests: AsyncGenerator[pb.StreamRequest]
    ) -> AsyncGenerator[pb.StreamResponse | None]:
        yield None  # the stream is open
        free = asyncio.Semaphore(MAX_STREAM_CALLS)
        unsent = _Unsent(self._pipeline, caller)
        running: set[AnyCall] = set()

        def answer(number: int, field: str, call: AnyCall) -> None:
            running.discard(call)
            response = pb.StreamResponse(id=number)
            _fill(response.answer, field, call.error or call.take_response())
            unsent.put(response)

        async def read_calls() -> None:
            async with aclosing(requests):
                await free.acquire()
                async for request in requests:
                    field, item = self._read_item(request.call, self.Stream)
                    call = build_call(caller, item, _get_outer_call(), _read_timeout(request))
                    call.is_item = True
                    call.bytes = call.bytes + 2 * request.ByteSize()
                    running.add(call)
                    self._pipeline.submit(call, partial(answer, request.id, field))
                    del request, item, call  # an idle stream holds no plaintext
                    await free.acquire()

        reader = asyncio.create_task(read_calls())
        reader.add_done_callback(lambda _: unsent.put(None))
        self._readers.add(reader)
        if self._closing:
            reader.cancel()
        try:
            while not reader.done() or running or unsent:
                if (response := await unsent.get()) is not None:
                    yield response
                    del response
                    free.release()
        finally:
            self._readers.discard(reader)
            reader.cancel()
            reader.add_done_callback(discard_outcome)
            unsent.close()
            while running:
                running.pop().cancel()
        if self._closing:
            raise QkmsError("SHUTTING_DOWN", "this node is shutting down; continue on another node", 0.1)
        reader.result()

    def _read_item(self, call: pb.CryptoCall, outer: Operation[Any, Any]) -> tuple[str, Item]:
        if (field := call.WhichOneof("call") or "") in self._by_field:
            return field, (self._by_field[field], getattr(call, field), None)
        problem = "is missing or unknown; set the request of a method that this node supports"
        return "", (outer, None, InvalidField("call", problem))

    def _read_items(self, call: pb.CryptoCall) -> tuple[str, list[Item]]:
        """Returns the field of a call's answer, and its items. A call that is refused as a whole has one."""
        if not call.HasField("listed"):
            field, item = self._read_item(call, self.Batch)
            return field, [item]
        operation = self._listed.get(field := _read_field(call.listed))
        try:
            if operation is None:
                raise InvalidField("listed.call", f"must be one of {', '.join(LISTED)}")
            if not call.listed.count:
                raise InvalidField("listed.count", "is 0; set it to the number of items")
            return LISTED_FIELD, list(zip(repeat(operation), read_items(field, call.listed), repeat(None)))
        except InvalidField as error:
            return "", [(operation or self.Batch, None, error)]


class _Unsent:
    """The responses of a stream that its caller has yet to read. They count against its bytes."""

    def __init__(self, pipeline: Pipeline, caller: Caller) -> None:
        self._count = partial(pipeline.limiter.bytes.add, caller.principal)
        self._queue: asyncio.Queue[tuple[pb.StreamResponse | None, int]] = asyncio.Queue()
        self._closed = False

    def __bool__(self) -> bool:
        return not self._queue.empty()

    def put(self, response: pb.StreamResponse | None) -> None:
        """Adds a response; None only wakes the reader."""
        if not self._closed:
            size = 0 if response is None else response.ByteSize()
            self._count(size)
            self._queue.put_nowait((response, size))

    async def get(self) -> pb.StreamResponse | None:
        """Removes the next response."""
        response, size = await self._queue.get()
        self._count(-size)
        return response

    def close(self) -> None:
        """Drops these and all later responses."""
        self._closed = True
        while self:
            self._count(-self._queue.get_nowait()[1])


def _take_items(single: Operation[Any, Any], serve: Callable[..., Served[Any]]) -> Operation[Any, Any]:
    """Returns the form of an operation that takes listed items. Each result comes with the response it shares."""

    def serve_items(caller: Caller, items: Sequence[Any]) -> Iterator[tuple[Any, Any]]:
        response, results = serve(caller.principal, items[0].request, items)
        return zip(repeat(response), results)

    def find_kind(item: Any) -> Hashable:
        return (id(item.request), read_version(item.ciphertext)) if names_version else id(item.request)

    names_version = serve.__name__ in ("decrypt", "rewrap")
    return replace(single, handler=serve_items, kind=find_kind)


def _read_field(listed: pb.ListedCall) -> str:
    return listed.call.WhichOneof("call") or ""


def _weigh(call: pb.CryptoCall) -> int:
    """Returns how many items a call counts as."""
    method = LISTED.get(_read_field(call.listed)) if call.HasField("listed") else None
    return 1 if method is None else method.weight * call.listed.count


def _get_outer_call() -> AnyCall:
    call = trail.get()
    assert isinstance(call, Call)
    return call


def _read_timeout(request: pb.BatchRequest | pb.StreamRequest) -> float:
    return (request.timeout_ms or DEFAULT_TIMEOUT_MS) / 1000


def _refuse_excess(items: Iterable[Item]) -> list[Item]:
    """Marks as refused, before they run, the items whose responses are known not to fit into the batch."""
    checked = list(items)
    room = MAX_ANSWER_BYTES
    for position, (operation, request, _) in enumerate(checked):
        if operation.cost is None:
            continue
        if (cost := operation.cost(request)) > room:
            checked[position] = operation, request, _full()
        else:
            room -= cost
    return checked


def _fill(answer: pb.CryptoAnswer, field: str, result: Any) -> None:
    if isinstance(result, QkmsError):
        answer.status.CopyFrom(status_message(result))
    else:
        getattr(answer, BY_FIELD[field].answer_field).CopyFrom(result)


def _fill_parts(answer: pb.ListedAnswer, field: str, results: Sequence[Any]) -> None:
    """Adds a part for each response or error that items share."""
    parts: dict[int, list[int]] = defaultdict(list)
    for position, result in enumerate(results):
        parts[id(result[0] if type(result) is tuple else result)].append(position)
    for positions in parts.values():
        part = answer.parts.add(positions=positions)
        if isinstance(first := results[positions[0]], QkmsError):
            _fill(part.answer, field, first)
        else:
            _fill(part.answer, field, first[0])
            fill_lists(field, part.lists, [results[position][1] for position in positions])


def _trim(response: pb.BatchResponse) -> None:
    """Replaces the answers that do not fit."""
    room = MAX_ANSWER_BYTES
    for answer in response.answers:
        if (size := answer.ByteSize()) > room:
            answer.status.CopyFrom(status_message(_full()))
        else:
            room -= size


def _full() -> QkmsError:
    return QkmsError(
        "BATCH_FULL",
        "the response is full: earlier results use most of its 3 MiB; send this call in another batch",
    )
