"""Reports an agent's events, never a key. Reports each problem that it waits for once per rotation."""

from collections.abc import Callable
from typing import Any

from qkms_client.agent.rotation import Turn

Told = Callable[..., None]


class Reports:
    """`told` is called with each event; the agent keeps `turn` up to date."""

    def __init__(self, tunnel: str, told: Told) -> None:
        self._tunnel = tunnel
        self._told = told
        self._problem = ""
        self.turn = Turn(-1)

    def say(self, event: str, turn: Turn | None = None, **fields: Any) -> None:
        """Reports an event of `turn`, by default the current one."""
        self._told(event, tunnel=self._tunnel, turn=str(turn or self.turn), **fields)

    def waiting(self, code: str, problem: str) -> None:
        """Reports what the agent waits for, unless that was the last report."""
        if problem != self._problem:
            self._problem = problem
            self.say("waiting", code=code, problem=problem)

    def begin_anew(self) -> None:
        """Allows the same problem to be reported again, after a new rotation or a new key."""
        self._problem = ""
