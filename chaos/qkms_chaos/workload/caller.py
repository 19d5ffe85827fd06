"""One client of a load: makes calls and records them in the history."""

import time
from collections.abc import Awaitable, Callable

from qkms_chaos.checking.history import Op, Outcome, Recorder, Value
from qkms_client import QkmsError
from qkms_client.errors import OutcomeUnknown
from qkms_client.types import Header, KeyVersion

REPEATS = 3

Answer = tuple[dict[str, Value], Header | None]
Call = Callable[[], Awaitable[Answer]]


class Caller:
    """A client called `name` in the history; `node` is the node it is bound to, if any."""

    def __init__(self, name: str, recorder: Recorder, node: str = "") -> None:
        self.name = name
        self._recorder = recorder
        self._node = node

    async def until_known(self, name: str, key: str, args: dict[str, Value], call: Call) -> Outcome:
        """Repeats a call with the same request_id while its outcome is unknown; returns the last outcome."""
        for _ in range(REPEATS):
            outcome = await self.done(name, key, args, call)
            if outcome is not Outcome.UNKNOWN:
                return outcome
        return Outcome.UNKNOWN

    async def done(self, name: str, key: str, args: dict[str, Value], call: Call) -> Outcome:
        """Makes the call once; returns its outcome."""
        start = time.monotonic()
        try:
            answered: Answer | QkmsError = await call()
        except QkmsError as error:
            answered = error
        return self.note(name, key, args, start, answered)

    def note(
        self, name: str, key: str, args: dict[str, Value], start: float, answered: Answer | QkmsError
    ) -> Outcome:
        """Records a call that began at `start` and has just ended; returns its outcome."""
        answer: dict[str, Value] = {}
        outcome = Outcome.OK
        reason = ""
        node = self._node
        if isinstance(answered, QkmsError):
            outcome = Outcome.UNKNOWN if isinstance(answered, OutcomeUnknown) else Outcome.REFUSED
            reason = answered.reason
            node = self._node or answered.endpoint or ""
        else:
            answer, header = answered
            if header is not None:
                answer = answer | _header_fields(header)
                node = header.node_id or node
        self._recorder.add(Op(self.name, name, key, start, time.monotonic(), outcome, args, answer, reason, node))
        return outcome


def version_fields(version: KeyVersion) -> dict[str, Value]:
    """The fields of an answer about a version: its number, its root epoch, and that epoch's QKD keys."""
    qkd_keys = " ".join(version.qkd_key_ids)
    return {"version": version.version, "epoch": version.root_epoch, "qkd_keys": qkd_keys}


def _header_fields(header: Header) -> dict[str, Value]:
    staleness = header.staleness.total_seconds() * 1000 if header.staleness is not None else None
    return {"revision": header.revision, "level": header.consistency.name.lower(), "staleness_ms": staleness}
