"""Adds Batch and Stream to CryptoService: many calls in one message or over one stream.

Every carried call is handled like its unary equivalent: identity, policy, errors,
metrics, log. Concurrency is limited per batch (by its size), per stream, and for the
whole node. A stream is read only while it has a free slot, so HTTP/2 flow control slows
down callers that send faster than the node responds, and the memory for waiting calls
is bounded. Stream responses are sent as they complete, in any order.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

from qkms.carrying import BY_FIELD, MAX_BATCH_CALLS, SERVICE
from qkms.v1 import crypto_pb2 as pb
from qkms_node.api.convert.fields import duration_text
from qkms_node.api.convert.header import Headers
from qkms_node.api.errors import status_message
from qkms_node.api.handlers.crypto import Context, CryptoServicer
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.rpc.interceptor import caller
from qkms_node.rpc.quick_calls import QuickCalls
from qkms_node.service.crypto.encryption import Crypto
from qkms_node.service.crypto.kem import Encapsulation
from qkms_node.service.crypto.leasing import Leasing
from qkms_node.service.crypto.signing import Signing
from qkms_node.service.freshness import STALE_OK

MAX_STREAM_CALLS = 64
"""The maximum number of concurrent calls of one stream."""

MAX_ANSWER_BYTES = 3 * 1024 * 1024
"""The maximum size of the answers in one BatchResponse: by default, gRPC clients accept messages up to 4 MiB."""

DEFAULT_TIMEOUT_MS = 60_000

Serve = Callable[[str, Any, Any, Callable[[Any, Any], Any]], Awaitable[Any]]
"""Handles one call, given its path, request, context and servicer method. Raises QkmsError."""


class CarryingServicer(CryptoServicer):
    """Serves qkms.v1.CryptoService. `max_carried`: the maximum of concurrent calls in all batches and streams."""

    def __init__(
        self,
        crypto: Crypto,
        signing: Signing,
        encapsulation: Encapsulation,
        leasing: Leasing,
        headers: Headers,
        serve: Serve,
        max_carried: int,
        quick: QuickCalls | None,
    ) -> None:
        super().__init__(crypto, signing, encapsulation, leasing, headers)
        self._serve = serve
        self._quick = quick
        self._places = asyncio.Semaphore(max_carried)
        self._reading: set[asyncio.Future[None]] = set()
        self._closing = False

    def close(self) -> None:
        """Stops reading from streams; they answer the calls already read and end with SHUTTING_DOWN."""
        self._closing = True
        for reading in self._reading:
            reading.cancel()

    async def Batch(self, request: pb.BatchRequest, context: Context) -> pb.BatchResponse:
        count = len(request.calls)
        if not 1 <= count <= MAX_BATCH_CALLS:
            raise InvalidField("calls", f"has {count} calls; a batch takes 1 to {MAX_BATCH_CALLS}")
        quick = await self._quickly(request.calls, context)
        tasks = {}
        async with asyncio.TaskGroup() as group:
            for place, call in enumerate(request.calls):
                if quick[place] is None:
                    tasks[place] = group.create_task(self._answer(call, request.timeout_ms, "Batch", context))
                    # Signing blocks the event loop, so yield to other callers between calls.
                    await asyncio.sleep(0)
        answers = _fitting([answer or tasks[place].result() for place, answer in enumerate(quick)])
        return pb.BatchResponse(header=self._headers.make(STALE_OK), answers=answers)

    async def Stream(  # type: ignore[override]  # written to the context, which the generated type does not know
        self, request_iterator: AsyncIterator[pb.StreamRequest], context: Context
    ) -> None:
        free, writing = asyncio.Semaphore(MAX_STREAM_CALLS), asyncio.Lock()

        async def answer(request: pb.StreamRequest) -> None:
            try:
                [given] = await self._quickly([request.call], context)
                if given is None:
                    given = await self._answer(request.call, request.timeout_ms, "Stream", context)
                # Free the slot only after the response has been sent: if a caller stops reading responses, the
                # node stops reading its calls.
                async with writing:
                    await context.write(pb.StreamResponse(id=request.id, answer=given))
            finally:
                free.release()

        async def read(group: asyncio.TaskGroup) -> None:
            async for request in request_iterator:
                group.create_task(answer(request))
                await free.acquire()

        await free.acquire()
        async with asyncio.TaskGroup() as group:
            await self._until_closing(asyncio.ensure_future(read(group)))
        if self._closing:
            raise QkmsError("SHUTTING_DOWN", "this node is shutting down; continue on another node", 0.1)

    async def _until_closing(self, reading: asyncio.Future[None]) -> None:
        self._reading.add(reading)
        try:
            if not self._closing:
                await reading
        except asyncio.CancelledError:
            this = asyncio.current_task()
            if not self._closing or (this is not None and this.cancelling()):
                raise
        finally:
            reading.cancel()
            self._reading.discard(reading)

    async def _quickly(self, calls: Sequence[pb.CryptoCall], context: Context) -> list[pb.CryptoAnswer | None]:
        """The answers to the calls that have plans."""
        answers: list[pb.CryptoAnswer | None] = [None] * len(calls)
        if self._quick is None:
            return answers
        fields = [call.WhichOneof("call") or "" for call in calls]
        places = [place for place, field in enumerate(fields) if self._quick.serves(_path(field))]
        if not places:
            return answers
        requests = [(_path(fields[place]), getattr(calls[place], fields[place])) for place in places]
        responses = await self._quick.carried(caller.get(), requests, context.invocation_metadata() or ())
        for place, response in zip(places, responses, strict=True):
            if response is not None:
                carried = BY_FIELD[fields[place]]
                answers[place] = carried.answer(carried.response.FromString(response))
        return answers

    async def _answer(
        self, call: pb.CryptoCall, timeout_ms: int, carrier: str, context: Context
    ) -> pb.CryptoAnswer:
        """Handles one carried call like an RPC of its own, and returns its response or status."""
        field = call.WhichOneof("call")
        async with self._places:
            try:
                if field is None:
                    await self._serve(f"/{SERVICE}/{carrier}", call, context, _nothing)
                    raise AssertionError("a call that names no method was served")
                carried = BY_FIELD[field]
                inner = _within(timeout_ms or DEFAULT_TIMEOUT_MS, getattr(self, carried.method))
                return carried.answer(await self._serve(carried.path, getattr(call, field), context, inner))
            except QkmsError as error:
                return pb.CryptoAnswer(status=status_message(error))


def _path(field: str) -> str:
    return BY_FIELD[field].path if field else ""


async def _nothing(call: pb.CryptoCall, context: Context) -> None:
    raise InvalidField("call", "is missing or unknown; set the request of a method that this node supports")


def _within(timeout_ms: int, inner: Callable[[Any, Any], Awaitable[Any]]) -> Callable[[Any, Any], Awaitable[Any]]:
    async def limited(request: Any, context: Context) -> Any:
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await inner(request, context)
        except TimeoutError:
            raise QkmsError(
                "DEADLINE_EXCEEDED",
                f"no response within {duration_text(timeout_ms)}; allow more time, or try another node",
            ) from None

    return limited


def _fitting(answers: list[pb.CryptoAnswer]) -> list[pb.CryptoAnswer]:
    """Returns the answers in order; replaces those that do not fit in the message by a status."""
    room, fitting = MAX_ANSWER_BYTES, []
    for answer in answers:
        size = answer.ByteSize()
        if size > room:
            full = QkmsError(
                "BATCH_FULL",
                "the response is full: earlier answers use most of its 3 MiB; send this call in another batch",
            )
            answer = pb.CryptoAnswer(status=status_message(full))
            size = 0
        room -= size
        fitting.append(answer)
    return fitting
