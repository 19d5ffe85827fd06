"""The end of every call: it is audited, then counted and logged, and only then handed back to its frontend.

A sync of the disk costs more than an encryption. So all calls that end in one turn of the event loop share one
write of the audit log. If that write fails, their responses are withheld.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context

from qkms_node.api.call import AnyCall
from qkms_node.api.limiter import Limiter
from qkms_node.api.operations import Audited
from qkms_node.api.reporting import Reporter
from qkms_node.audit.call_log import CallLog
from qkms_node.errors import QkmsError

_MAY_HAVE_AN_EFFECT = frozenset({"OK", "OUTCOME_UNKNOWN", "INTERNAL"})


class Delivery:
    """Audits and delivers the calls of the pipeline. The arguments are the pipeline's own."""

    def __init__(
        self,
        limiter: Limiter,
        audit: CallLog,
        reporter: Reporter,
        hint: Callable[[QkmsError], dict[str, str]],
        get_revision: Callable[[], int],
    ) -> None:
        self._limiter = limiter
        self._audit = audit
        self._reporter = reporter
        self._hint = hint
        self._get_revision = get_revision
        self._loop = asyncio.get_running_loop()
        # A callback would otherwise inherit the context of the current call, and keep that call in memory.
        self._context_without_call = copy_context()
        self._ended: list[AnyCall] = []

    def add(self, call: AnyCall) -> None:
        """Queues a call that has its response or error. It is delivered in a later turn of the event loop."""
        if not self._ended:
            self._loop.call_soon(self._audit_ended, context=self._context_without_call)
        self._ended.append(call)

    def deliver_served(self, outer: AnyCall) -> None:
        """Delivers the served items of a batch now. They need no write of their own, so they need not wait."""
        served = [call for call in self._ended if call.outer is outer and call.error is None]
        self._ended = [call for call in self._ended if call.outer is not outer or call.error is not None]
        self._audit_calls(served)

    async def audit_start(self, stream: AnyCall) -> None:
        """Writes the first record of a stream. Raises QkmsError AUDIT_UNAVAILABLE."""
        if (written := self._audit.write([stream.build_record(_now_ms(), "STREAMING")])) is not None:
            await written

    def abandon(self, call: AnyCall) -> None:
        """Audits a call that its caller has cancelled, because it may have had an effect. It is not delivered."""
        self.release(call)
        self._reporter.in_flight -= 1
        self._audit.write(call.take_records(_now_ms(), "CANCELLED", self._get_revision()), wait=False)
        call.forget_request()
        call.response = None

    def release(self, call: AnyCall) -> None:
        """Gives back the concurrency slot and the bytes that a call holds."""
        if call.slot is not None:
            call.slot.add(call.caller.principal, -1)
            call.slot = None
        if call.held_bytes:
            self._limiter.bytes.add(call.caller.principal, -call.held_bytes)
            call.held_bytes = 0

    def _audit_ended(self) -> None:
        ended = self._ended
        self._ended = []
        if ended:
            self._audit_calls(ended)

    def _audit_calls(self, ended: list[AnyCall]) -> None:
        """Writes the records of calls, and delivers each as soon as its operation allows."""
        now_ms = _now_ms()
        revision = self._get_revision()
        ready = []
        waiting = []
        records = []
        for call in ended:
            audited = call.operation.audited
            code = "OK" if call.error is None else call.error.code
            if call.error is None and call.outer is not None and call.outer.item_records is not None:
                # The response leaves only with that of the outer call, so one sync serves both.
                call.outer.add_item_records(call, call.take_records(now_ms, code, revision))
                ready.append(call)
            elif audited is Audited.BEFORE_RESPONSE:
                records += call.take_records(now_ms, code, revision)
                waiting.append(call)
            else:
                if audited is Audited.IF_POSSIBLE or call.error is not None:
                    self._audit.write(call.take_records(now_ms, code, revision), wait=False)
                ready.append(call)
        if not records or (written := self._audit.write(records)) is None:
            ready += waiting
        else:
            written.add_done_callback(lambda _: self._deliver(waiting, written.exception()))
        if ready:
            self._deliver(ready, None)

    def _deliver(self, calls: list[AnyCall], audit_failure: BaseException | None) -> None:
        """Counts and logs the calls, and passes each to its `done`."""
        for call in calls:
            if isinstance(audit_failure, QkmsError):
                call.error = _refuse_unaudited(call, audit_failure)
            if call.error is not None:
                call.error.metadata |= self._hint(call.error)
                call.response = None
        with suppress(OSError):  # the node's log may be on a full disk, or a broken pipe
            self._reporter.report(calls)
        for call in calls:
            self.release(call)
            call.done(call)
            call.forget_request()


def _refuse_unaudited(call: AnyCall, failure: QkmsError) -> QkmsError:
    """Returns the error for a call without a record. A mutation that may have happened must not look refused."""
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
