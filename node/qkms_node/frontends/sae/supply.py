"""Implements `Supply`, the source of keys of the shared SAE APIs, with calls in the pipeline."""

from collections.abc import Sequence
from typing import Any

import structlog

from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.handlers.sae import FRESH, Collect, Draw, Pair, SaeHandlers
from qkms_node.api.operations import Operation
from qkms_node.api.pipeline import Pipeline
from qkms_node.errors import QkmsError
from qkms_qkd.grades import SKIP_HEADER
from qkms_qkd.serving.supply import Caller as Sae
from qkms_qkd.serving.supply import (
    DeliveredKeys,
    Demand,
    ExtensionNotMetError,
    KeysNotFoundError,
    PairStatus,
    RefusedError,
    UnauthorizedError,
    UnavailableError,
)


class PipelineSupply:
    """Supplies the keys for one request of an encryptor, through the pipeline.

    Attributes:
        called: Whether the request has reached the pipeline, and so has been audited.
        headers: The headers to add to the response.
    """

    def __init__(self, pipeline: Pipeline, handlers: SaeHandlers, caller: Caller, traceparent: str) -> None:
        self._pipeline = pipeline
        self._handlers = handlers
        self._caller = caller
        self._traceparent = traceparent
        self._is_skip = caller.listener == "skip"
        self.terms = handlers.terms
        self.called = False
        self.headers: dict[str, str] = {}

    async def remotes(self, caller: Sae) -> list[str]:
        """See Supply.remotes."""
        remotes, self.headers[SKIP_HEADER] = await self._call(self._handlers.skip_capabilities, caller.sae)
        return remotes

    async def status(self, caller: Sae, slave: str) -> PairStatus:
        """See Supply.status."""
        return await self._call(self._handlers.etsi014_status, Pair(caller.sae, slave))

    async def draw(self, caller: Sae, demand: Demand) -> DeliveredKeys:
        """See Supply.draw."""
        operation = self._handlers.skip_draw if self._is_skip else self._handlers.etsi014_draw
        return self._report_grade(await self._call(operation, Draw(caller.sae, demand)))

    async def collect(
        self, caller: Sae, master: str, key_ids: Sequence[str], size_bits: int | None = None
    ) -> DeliveredKeys:
        """See Supply.collect."""
        operation = self._handlers.skip_collect if self._is_skip else self._handlers.etsi014_collect
        return self._report_grade(await self._call(operation, Collect(master, caller.sae, key_ids, size_bits)))

    async def entropy(self, caller: Sae, size_bytes: int) -> bytes:
        """See Supply.entropy."""
        return await self._call(self._handlers.skip_entropy, size_bytes)

    def _report_grade(self, delivered: DeliveredKeys) -> DeliveredKeys:
        if self._is_skip:
            self.headers[SKIP_HEADER] = delivered.keys[0].key.grade
            if (is_fresh := (delivered.keys[0].extension or {}).get(FRESH)) is not None:
                self.headers["Qkms-Fresh"] = str(is_fresh).lower()
        return delivered

    async def _call[T](self, operation: Operation[Any, T], request: object) -> T:
        call = Call(self._caller, operation, request)
        call.traceparent = self._traceparent
        self.called = True
        try:
            return await self._pipeline.run(call)
        except QkmsError as error:
            raise _translate(error) from error
        finally:
            if call.trace_id:
                structlog.contextvars.bind_contextvars(trace_id=call.trace_id)


def as_unavailable(error: QkmsError) -> UnavailableError:
    """Converts an error that the standards can only express as "try again later"."""
    code = "OVERLOADED" if error.code == "RESOURCE_EXHAUSTED" else error.code
    return UnavailableError(code, error.message, error.retry_after_s)


def _translate(error: QkmsError) -> Exception:
    """Converts an error of the pipeline to the corresponding error of the standards."""
    match error.code:
        case UnauthorizedError.code:
            return UnauthorizedError()
        case KeysNotFoundError.code:
            return KeysNotFoundError()
        case ExtensionNotMetError.code:
            return ExtensionNotMetError()
        case RefusedError.code:
            return RefusedError(error.message)
    return as_unavailable(error)
