"""Lets the engine's thread notice that the node's event loop hangs. Heartbeats go on then, but no call is served.

Only the time in which the engine itself runs counts. A paused or starved process delays both threads, and says
nothing about the loop; if the engine stands still for too long, the other members elect a leader anyway.
"""

from collections.abc import Callable

from qkms_node.consensus.model.settings import Timing

PROBE_S = 0.25
STALL_S = 5.0
STALL_ELECTIONS = 5
"""The loop hangs after STALL_S, or after this many election timeouts if that is longer, as on slow machines."""
MAX_STEP_S = 0.1
"""The most that the time between two steps adds to the wait for a probe.

It is twice the engine's longest wait. A longer gap means that the engine itself did not run.
"""


class LoopWatch:
    """Posts a probe to the event loop, and measures how long the loop takes to run it.

    `post` schedules a function on the event loop.
    """

    def __init__(self, post: Callable[[Callable[[], None]], object], timing: Timing) -> None:
        self._post = post
        self._limit_s = max(STALL_S, STALL_ELECTIONS * timing.election_timeout_max_s)
        self._has_run = True
        self._stepped_at = float("-inf")
        self._waited_s = 0.0  # since the last probe

    def step(self, now: float) -> bool:
        """Probes the loop from time to time. Returns whether it hangs."""
        self._waited_s += min(now - self._stepped_at, MAX_STEP_S)
        self._stepped_at = now
        if self._has_run and self._waited_s >= PROBE_S:
            self._has_run = False
            self._waited_s = 0.0
            self._post(self._note_run)
        return self._waited_s >= self._limit_s

    def _note_run(self) -> None:
        self._has_run = True
