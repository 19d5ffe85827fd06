"""Reports an agent's events, never a key. Each problem is reported once per rotation."""

from collections.abc import Callable
from typing import Any

from qkms_client.agent.rotation import Turn

EventSink = Callable[..., None]


class Reporter:
    """`report` is called with each event; the agent keeps `turn` up to date."""

    def __init__(self, tunnel: str, report: EventSink) -> None:
        self._tunnel = tunnel
        self._report = report
        self._problem = ""
        self.turn = Turn(-1)

    def emit(self, event: str, turn: Turn | None = None, **fields: Any) -> None:
        """Reports an event of `turn`, by default the current one."""
        self._report(event, tunnel=self._tunnel, turn=str(turn or self.turn), **fields)

    def waiting(self, code: str, problem: str) -> None:
        """Reports what the agent waits for, unless that was the last report."""
        if problem != self._problem:
            self._problem = problem
            self.emit("waiting", code=code, problem=problem)

    def reset(self) -> None:
        """Allows the same problem to be reported again, after a new rotation or a new key."""
        self._problem = ""
