"""The one path of every request, whatever its protocol.

    authenticate -> limit -> run the handler -> audit -> count and log -> respond

The handler's use case checks freshness and asks the guard. The pipeline verifies that it has, confirms refusals
with the quorum, and hides unexpected exceptions behind an incident number. A call that need not wait runs without
a task, and all calls that end in one turn of the event loop share one write of the audit log.
"""

import asyncio
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from contextlib import aclosing, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Any

import structlog

from qkms_node.access import witnesses
from qkms_node.access.revocations import RevocationCheck
from qkms_node.api.batch import Batch
from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.convert.fields import duration_text
from qkms_node.api.limiter import Limiter
from qkms_node.api.operations import Audited, Operation, Request, Response
from qkms_node.api.reporting import Reporter
from qkms_node.api.runs import Leaders
from qkms_node.api.turns import Account, choose_account
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.trail import Barrier, NotedDecision, trail
from qkms_node.errors import QkmsError, Unidentified, detach, discard_outcome, fault
from qkms_node.service.cluster.supersession import Supersession
from qkms_node.service.ledger.refusals import RefusalCheck, is_revisable
from qkms_node.service.restore.gate import RestoreGate
from qkms_node.service.work.waiting import MustWait
from qkms_node.telemetry.traces import NoSpans, Spans, read_trace_id

log = structlog.get_logger(__name__)

QUEUED_ITEMS = 16
"""How many items of a batch wait in the work queue at once."""
BARRIER_WAIT_S = 1.0
"""How long a batch pauses for its first read barrier, which then serves all its items."""
WITNESS_RETRY_S = 2.0
"""The longest time for which a client lets a node keep it away."""

_MAY_HAVE_AN_EFFECT = frozenset({"OK", "OUTCOME_UNKNOWN", "INTERNAL"})
_NO_SPANS = NoSpans()

AnyCall = Call[Any, Any]


class Pipeline:
    """Runs calls. `hint` returns metadata for an error, such as the leader's address.

    `is_witness`: whether a principal is that of a witness.
    """

    def __init__(
        self,
        limiter: Limiter,
        refusals: RefusalCheck,
        audit: CallLog,
        reporter: Reporter,
        spans: Spans,
        hint: Callable[[QkmsError], dict[str, str]],
        revocations: RevocationCheck,
        restore: RestoreGate,
        is_witness: Callable[[str], bool],
        supersession: Supersession,
    ) -> None:
        self._supersession = supersession
        self.limiter = limiter
        self._witness_id = ""
        self._is_witness = is_witness
        self._refusals = refusals
        self._audit = audit
        self._reporter = reporter
        self._spans = spans
        self._is_tracing = not isinstance(spans, NoSpans)
        self._hint = hint
        self._revocations = revocations
        self._restore = restore
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()  # has no call, which would live as long as any callback that inherits it
        self._ended: list[AnyCall] = []
        self._turns = limiter.turns

    def serve_as_witness(self, node_id: str) -> None:
        """From now on, refuses every operation that is not `at_witness`."""
        self._witness_id = node_id

    # The entries for frontends.

    def submit(self, call: AnyCall, done: Callable[[AnyCall], None]) -> None:
        """Starts a call. Calls `done` later, once the response or error may be sent."""
        call.done = done
        revision = self._refusals.revision
        interruption = None
        context = trail.set(call)
        try:
            call.begun_s = time.perf_counter()
            self._reporter.in_flight += 1
            self._admit(call)
            if not call.operation.is_async and not self._is_tracing:
                call.response = call.operation.handler(call.caller, call.request)
                self._require_authorized(call)
                return self._end(call)
        except MustWait as wait:
            interruption = detach(wait)
            call.is_work = wait.is_work
        except Exception as error:
            if error is call.error or not (isinstance(error, QkmsError) and is_revisable(error)):
                return self._end(call, error)
            interruption = detach(error)  # type: ignore[assignment]
        finally:
            trail.reset(context)
        call.task = self._loop.create_task(self._continue(call, interruption, revision))
        call.task.add_done_callback(partial(self._task_ended, call))
        return None

    async def run(self, call: Call[Any, Response]) -> Response:
        """Returns the response to a call. Raises only QkmsError."""
        await self._finish(call)
        if call.error is not None:
            raise call.error.copy()
        return call.take_response()

    async def call(
        self, caller: Caller, operation: Operation[Request, Response], request: Request, size: int = 0
    ) -> Response:
        """Like `run`."""
        return await self.run(Call(caller, operation, request, size))

    async def run_batch(self, batch: Batch) -> list[Any]:
        """Returns the response or QkmsError of each item.

        The limits apply to the batch as a whole: raises QkmsError RESOURCE_EXHAUSTED, and then nothing has run.
        """
        if len(batch.items) == 1 and batch.outer is None:
            await self._finish(only := batch.build_call(0))
            return [only.error or only.take_response()]
        whole: AnyCall = Call(batch.caller, batch.items[0][0], None)
        whole.bytes = batch.estimate_bytes()
        whole.is_item = batch.outer is not None
        try:
            self._limit(whole)
        except QkmsError as error:
            if batch.outer is not None:
                raise
            (first := batch.build_call(0)).refuse(error)
            await self.run(first)  # audits the refusal, and raises it
        delivered = self._loop.create_future()
        left = len(batch.items)
        waiting = list[AnyCall]()

        def collect(call: AnyCall) -> None:
            nonlocal left
            left -= batch.collect(call)
            if not left and not delivered.done():
                delivered.set_result(None)

        try:
            await self._turns.run((batch.caller.principal, "large"), self._submit_items(batch, collect, waiting))
            await delivered
        finally:
            self._release(whole)
            for call in waiting:
                call.cancel()
        return batch.results

    async def stream(self, call: AnyCall, send: Callable[[Any], Awaitable[None]]) -> None:
        """Runs a streaming operation, and sends what it yields unless that is None. Raises only QkmsError.

        A stream has two audit records: one before its first response, one at its end.
        """

        async def start() -> tuple[Any, AsyncGenerator[Any]]:
            responses = call.operation.handler(call.caller, call.request)
            return await anext(responses), responses

        delivered = self._loop.create_future()
        call.done = lambda _: None if delivered.done() else delivered.set_result(None)
        call.begun_s = time.perf_counter()
        self._reporter.in_flight += 1
        try:
            self._admit(call)
            with _bind(call, _NO_SPANS):  # a stream may be open for days, so it gets no span
                first, responses = await self._refusals.run(start)
                async with aclosing(responses):
                    self._require_authorized(call)
                    if (written := self._audit.write([call.build_record(_now_ms(), "STREAMING")])) is not None:
                        await written
                    self._require_unrevoked(call)
                    if first is not None:
                        await send(first)
                    del first
                    async for response in responses:
                        if self._revocations.find(call.caller.certificate_id) is not None:
                            break  # without an error: the client may have a new certificate to continue with
                        await send(response)
                        del response  # the next one may take days
        except asyncio.CancelledError:
            self._abandon(call)
            raise
        except Exception as error:
            self._end(call, error)
        else:
            self._end(call)
        await delivered
        if call.error is not None:
            raise call.error.copy()

    async def refuse(
        self, caller: Caller, method: str, error: QkmsError, metadata: Mapping[str, str] | None = None
    ) -> QkmsError:
        """Audits a request that names no operation, or has no credential. Returns the error to send."""
        call: AnyCall = Call(caller, Operation(print, (), writes=False, is_async=False, name=method), None)
        call.metadata = metadata
        call.refuse(error)
        try:
            await self.run(call)
        except QkmsError as refusal:
            return refusal
        raise AssertionError("a refused call was served")

    # The stages.

    async def _finish(self, call: AnyCall) -> None:
        """Runs a call until it has its response or error."""
        delivered = self._loop.create_future()
        self.submit(call, lambda _: None if delivered.done() else delivered.set_result(None))
        try:
            await delivered
        finally:
            call.cancel()

    async def _submit_items(self, batch: Batch, done: Callable[[AnyCall], None], waiting: list[AnyCall]) -> None:
        """Adds the calls that do not end at once to `waiting`."""
        queued: set[asyncio.Task[None]] = set()
        barrier = Barrier()
        has_waited = False
        position = 0
        leaders = None
        begun_s = self._loop.time()
        waited_s = 0.0
        while position < len(batch.items):
            if leaders is None or not leaders.is_valid():
                leaders = Leaders(self._refusals.watch())
            call = batch.build_call(position, waited_s)
            call.is_item = True
            call.bytes = 0
            call.barrier = barrier
            call.shared_steps = () if call.operation.forms_runs else None
            self.submit(call, done)
            leaders.offer(call)
            position += 1
            for run in leaders.follow(batch, position, self._turns.is_over):
                self._reporter.in_flight += 1 + len(run.followers)
                position += 1 + len(run.followers)
                self._end(run)
            if call.task is not None:
                waiting.append(call)
                if call.is_work or self._is_tracing:
                    queued.add(call.task)
                if barrier.is_asked_for and not has_waited:
                    await asyncio.wait([call.task], timeout=BARRIER_WAIT_S)
                    leaders = None
                    has_waited = True
                    waited_s = self._loop.time() - begun_s
            if len(queued) >= QUEUED_ITEMS:
                _, queued = await asyncio.wait(queued, return_when=asyncio.FIRST_COMPLETED)
                leaders = None
                waited_s = self._loop.time() - begun_s
            elif self._turns.is_over():
                leaders = None
                await asyncio.sleep(0)

    def _admit(self, call: AnyCall) -> None:
        """Raises QkmsError unless the handler may run."""
        caller = call.caller
        if not caller.principal:
            call.error = Unidentified(caller.problem)
        elif caller.expires_s <= (now_s := time.time()) and not caller.was_renewed(now_s):
            call.error = Unidentified(caller.describe_expiry())
        if call.error is not None:
            raise call.error
        self._require_unrevoked(call)
        if not self._witness_id:
            self._confine_witness(call)
        elif not call.operation.at_witness:
            raise _refuse_as_witness(self._witness_id)
        if self._supersession.claim is not None and not _outlasts_supersession(call.operation):
            self._supersession.require_current()
        if self._restore.is_closed and not _is_about_the_cluster(call.operation):
            self._restore.require_open()
        if call.operation.audited is Audited.BEFORE_RESPONSE:
            self._audit.require(call.operation.administers)
        if call.bytes:  # the items of a batch have none
            self._limit(call)

    def _confine_witness(self, call: AnyCall) -> None:
        """Also looks at the certificate itself: some listeners map it to another principal."""
        caller = call.caller
        operation = call.operation
        name = caller.principal
        if caller.certificate_id is not None and caller.certificate_id.principal != name:
            name = name if self._is_witness(name) else caller.certificate_id.principal
        if self._is_witness(name) and not operation.for_witnesses:
            call.note(NotedDecision(next(iter(operation.actions), ""), "", False, witnesses.RULE))
            call.error = witnesses.refuse_witness(name, operation.name)
            raise call.error

    def _require_unrevoked(self, call: AnyCall) -> None:
        self._revocations.require_valid(call.caller.certificate_id)
        if call.caller.require_token is not None:
            call.caller.require_token()

    def _limit(self, call: AnyCall) -> None:
        limiter = self.limiter
        principal = call.caller.principal
        try:
            if not call.is_item:
                limiter.calls.take(principal)
                call.slot = limiter.calls
            limiter.bytes.take(principal, call.bytes)
            call.held_bytes = call.bytes
        except QkmsError:
            self._release(call)
            if not call.operation.urgent:
                raise
            limiter.urgent_calls.take(principal)
            call.slot = limiter.urgent_calls

    async def _continue(self, call: AnyCall, interruption: Exception | None, revision: int) -> None:
        """Runs a call that waits. `interruption`: what its first run has raised, if it had one."""
        operation = call.operation
        interruptions = [interruption] if interruption else []
        principal = call.caller.principal
        account: Account = (principal, "large") if call.is_item else choose_account(principal, call.size)

        async def attempt() -> Any:
            while True:
                try:
                    if interruptions:
                        raise interruptions.pop()
                    response = operation.handler(call.caller, call.request)
                    return await response if operation.is_async else response
                except MustWait as wait:
                    await asyncio.wait([wait.future])

        with _bind(call, self._spans):
            try:
                async with asyncio.timeout(call.timeout_s) as deadline:
                    call.response = await self._turns.run(
                        account, self._refusals.run(attempt, revision), first=call.is_item or bool(interruptions)
                    )
            except TimeoutError:
                if call.timeout_s is None or not deadline.expired():
                    raise
                allowed = duration_text(round(call.timeout_s * 1000))
                message = f"no response within {allowed}; allow more time, or try another node"
                raise QkmsError("DEADLINE_EXCEEDED", message) from None
            self._require_authorized(call)
            # The node may have caught up meanwhile. A mutation is checked again before it is proposed.
            if not operation.writes:
                self._require_unrevoked(call)

    def _task_ended(self, call: AnyCall, task: asyncio.Task[None]) -> None:
        call.task = None
        # a task among them has the call in its context
        results = call.results or {}
        call.results = None
        for future in results.values():
            future.cancel()
            future.add_done_callback(discard_outcome)  # or asyncio would log an error that nobody came back for
        if task.cancelled():
            self._abandon(call)
        else:
            self._end(call, task.exception())
        discard_outcome(task)

    def _require_authorized(self, call: AnyCall) -> None:
        if call.confirm is not None and not call.operation.writes:
            call.confirm()
        actions = call.operation.actions
        for decision in call.decisions:
            if decision.allowed and decision.action in actions:
                return
        if actions:
            raise UncheckedAction

    def _end(self, call: AnyCall, error: BaseException | None = None) -> None:
        """Queues a call for its audit record. It keeps its slot and bytes until it is delivered."""
        if error is not None:
            call.error = error if isinstance(error, QkmsError) else _report_incident(call, error)
            detach(error)
        if not self._ended:
            self._loop.call_soon(self._record, context=self._context)
        self._ended.append(call)

    def _abandon(self, call: AnyCall) -> None:
        """Records a call that its caller has cancelled; it may have had an effect."""
        self._release(call)
        self._reporter.in_flight -= 1
        self._audit.write([call.build_record(_now_ms(), "CANCELLED")], wait=False)
        del call.done, call.request
        vars(call).pop("response", None)

    def _record(self) -> None:
        ended = self._ended
        self._ended = []
        now_ms = _now_ms()
        revision = self._refusals.revision
        waiting = []
        others = []
        records = []
        for call in ended:
            audited = call.operation.audited
            code = "OK" if call.error is None else call.error.code
            if audited is Audited.BEFORE_RESPONSE:
                waiting.append(call)
                records += call.build_records(now_ms, code, revision)
                continue
            others.append(call)
            if audited is Audited.IF_POSSIBLE or call.error is not None:
                self._audit.write(call.build_records(now_ms, code, revision), wait=False)
        if (written := self._audit.write(records)) is None:
            others += waiting
        else:
            written.add_done_callback(lambda _: self._deliver(waiting, written.exception()))
        if others:
            self._deliver(others, None)

    def _deliver(self, calls: list[AnyCall], audit_failure: BaseException | None) -> None:
        for call in calls:
            if isinstance(audit_failure, QkmsError):
                call.error = _unaudited(call, audit_failure)
            if call.error is not None:
                call.error.metadata |= self._hint(call.error)
                vars(call).pop("response", None)  # one that is withheld
        with suppress(OSError):  # a full disk or a broken pipe under the log
            self._reporter.report(calls)
        for call in calls:
            if call.slot is not None or call.held_bytes:
                self._release(call)
            call.done(call)
            del call.done, call.request  # `done` may hold the call's task, whose context holds the call

    def _release(self, call: AnyCall) -> None:
        if call.slot is not None:
            call.slot.add(call.caller.principal, -1)
            call.slot = None
        if call.held_bytes:
            self.limiter.bytes.add(call.caller.principal, -call.held_bytes)
            call.held_bytes = 0


class UncheckedAction(Exception):
    """A handler has returned without asking the guard for the action that it declares."""


@contextmanager
def _bind(call: AnyCall, spans: Spans) -> Iterator[None]:
    """Makes a call the current one of this task, for the guard, the log and the trace."""
    trail.set(call)
    with spans.call(call.operation.name, call.traceparent or None) as call.trace_id:  # noqa: SIM117
        with structlog.contextvars.bound_contextvars(**_list_ids(call)):
            yield


def _list_ids(call: AnyCall) -> dict[str, str]:
    request_id = call.read_request_id()
    return {"trace_id": call.trace_id} | ({"request_id": request_id} if request_id else {})


def _report_incident(call: AnyCall, error: BaseException) -> QkmsError:
    """Logs the type and location of an unexpected exception; the caller only gets an incident number."""
    number = uuid.uuid4().hex[:12]
    call.trace_id = call.trace_id or read_trace_id(call.traceparent) or uuid.uuid4().hex
    log.error("rpc.incident", incident=number, method=call.operation.name, **_list_ids(call), **fault(error))
    return QkmsError("INTERNAL", f"internal error; search the node's log for incident {number}", incident=number)


def _is_about_the_cluster(operation: Operation[Any, Any]) -> bool:
    """Whether an operation involves nothing that a restore replaces."""
    service = operation.name.partition("/")[0]
    return service == "ClusterService" or (operation.administers and service != "PolicyService")


def _outlasts_supersession(operation: Operation[Any, Any]) -> bool:
    """Whether an operation is needed to save the keys and the audit log of a cluster that was given up."""
    return operation.at_witness or operation.when_superseded


def _refuse_as_witness(node_id: str) -> QkmsError:
    """Has a code for which clients of every release ask another node."""
    return QkmsError(
        "ROOT_NOT_READY",
        f"node {node_id} is a witness, which serves only its own status and audit log; ask another node",
        WITNESS_RETRY_S,
        witness="true",
    )


def _unaudited(call: AnyCall, failure: QkmsError) -> QkmsError:
    """The error for a call without a record. A mutation that may have taken effect must not look refused."""
    code = "OK" if call.error is None else call.error.code
    if call.operation.writes and code in _MAY_HAVE_AN_EFFECT and call.read_request_id():
        return QkmsError(
            "OUTCOME_UNKNOWN",
            f"the call may have taken effect, but could not be audited ({failure.message}); "
            "retry with the same request_id to learn the outcome",
            retry_after_s=failure.retry_after_s,
        )
    return failure


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
