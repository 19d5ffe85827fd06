"""Keeps a client's surplus calls in the client, where they cost the cluster nothing and can fail definitely.

A node takes the calls of one method in order. Once its queue is longer than an attempt's time limit, each call
expires just as it is taken, and is sent again, so that almost none succeeds. A call therefore needs a slot in the
window of its kind, and keeps that slot through its retries. The call with the earliest deadline is next.

A fixed window would hold back a cluster that is slow but not busy. So the window grows while that hardly slows the
calls. If a distant cluster takes 0.4 seconds for any number of calls, the window doubles with each round trip. If
a cluster serves 300 calls a second, it settles at 150 calls, which take half a second.

If each call takes 4 of its 15 seconds, there are too few round trips for that. So an attempt that is this slow
before a burst has had any response lets the waiting calls go at once. A busy cluster does not look like that,
because it keeps responding. One that hangs does, and the changes that it gets have an unknown outcome.

Pure, and not thread-safe. The blocking client has no windows, because its threads limit its calls.
"""

from collections.abc import Callable, Hashable
from copy import copy
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from math import inf
from weakref import WeakValueDictionary

from qkms_client.errors import Overloaded, QkmsError
from qkms_client.transport.calls.latency import DECAY
from qkms_client.transport.failures.retry import Verdict, verdict
from qkms_client.transport.failures.status import NotSent

MIN_SLOTS = 64
TARGET_S = 0.5
"""A window grows until its calls take this long, or twice as long as the quickest of them."""
SLOW_ATTEMPT_SHARE = 1 / 15
"""An attempt is slow if it takes this share of its call's time."""
MAX_SLOW_BURST = 1_500
"""A slow attempt lets no larger burst go at once. By default, a node runs no more calls of one principal."""
RESERVE_SHARE = 0.1
"""A call stops waiting when only this share of its time is left."""
RETRY_AFTER_S = 1.0


@dataclass(eq=False, slots=True)
class Slot:
    """One call's place in a window, or in its queue."""

    window: "Window"
    wake: Callable[[], object] = lambda: None
    is_granted: bool = False
    is_released: bool = False

    def notify(self, wake: Callable[[], object]) -> None:
        """Has `wake` called when the slot is granted."""
        self.wake = wake


class Window:
    """The running and the waiting calls of one kind."""

    def __init__(self) -> None:
        self.is_slow = False
        """Whether the burst began with a slow attempt, and has had no quick response since."""
        self.started_at: float | None = None
        """When the client had started the burst. Until then, its busy event loop made every attempt look slow."""
        self._size = float(MIN_SLOTS)
        self._running = 0
        self._waiting: list[tuple[float, int, Slot]] = []
        self._numbers = count()
        self._quickest_s = inf
        self._longest_s = 0.0
        self._failure: QkmsError | None = None

    def request(self, deadline: float) -> Slot:
        """Returns a slot, which is granted now or later. The caller must release it in either case."""
        if self._running < MIN_SLOTS and not self._waiting:  # the cluster may have changed since the last burst
            self.is_slow = False
            self.started_at = None
            self._size = MIN_SLOTS
            self._quickest_s = inf
            self._longest_s = 0.0
        slot = Slot(self)
        heappush(self._waiting, (deadline, next(self._numbers), slot))
        self._grant()
        return slot

    def release(self, slot: Slot) -> None:
        """Passes a slot on, or gives up the wait for it. Releasing it again has no effect."""
        if slot.is_granted and not slot.is_released:
            self._running -= 1
        slot.is_released = True
        self._grant()

    def record(self, now: float, seconds: float, allowed: float, error: QkmsError | None) -> None:
        """Adapts the window to an attempt that took `seconds` of its call's `allowed`, and to how it ended."""
        waited_s = 0.0 if self.started_at is None else min(seconds, now - self.started_at)
        is_slow = waited_s >= allowed * SLOW_ATTEMPT_SHARE
        if is_slow and self._quickest_s == inf and (error is None or verdict(error) is not Verdict.NOT_APPLIED):
            self._admit_burst()
        if error is None or verdict(error) is Verdict.REFUSED:
            self.is_slow = self.is_slow and is_slow
            self._failure = None
            self._quickest_s = min(self._quickest_s, seconds)
            self._longest_s = max(seconds, DECAY * self._longest_s)
            target_s = max(TARGET_S, 2 * self._quickest_s)
            # The responses of one round trip together scale the window to the target, but at most double it.
            change = target_s / max(seconds, target_s / 2) - 1
        else:
            self._failure = copy(error)  # without its traceback, which would keep the request in memory
            change = -1
        if change < 0 or self._waiting:
            self._size = max(MIN_SLOTS, self._size + change)

    def has_time(self, left: float, allowed: float) -> bool:
        """Whether a call that has waited should still be sent, with `left` of its `allowed` seconds."""
        return left >= min(2 * self._longest_s, allowed / 2)

    def explain_refusal(self, method: str) -> QkmsError:
        """Returns the error of a call that was never sent. In an outage, it is that of the calls ahead."""
        failure = self._failure
        if failure is not None and verdict(failure) is Verdict.NOT_APPLIED:
            return copy(failure)
        if failure is not None:
            unsent = NotSent(f"{method} was not sent, because the calls ahead of it fail with {failure}")
            unsent.advice = "start fewer calls at once; if those fail too, check the nodes with `qkms status`"
            return unsent
        error = Overloaded(
            f"{method} was not sent, because this client has started more calls than the cluster serves in time",
            retry_after=RETRY_AFTER_S,
        )
        error.advice = "start fewer calls at once, or give them a longer timeout"
        return error

    def _admit_burst(self) -> None:
        self.is_slow = True
        calls = self._running + len(self._waiting)
        if calls <= MAX_SLOW_BURST:
            self._size = max(self._size, calls)
            self._grant()

    def _grant(self) -> None:
        while self._waiting and self._running < self._size:
            _, _, slot = heappop(self._waiting)
            if not slot.is_released:
                self._running += 1
                slot.is_granted = True
                slot.wake()


class Windows:
    """The windows of one client. Each exists only as long as its calls."""

    def __init__(self) -> None:
        self._by_kind: WeakValueDictionary[Hashable, Window] = WeakValueDictionary()

    def request(self, kind: Hashable, deadline: float) -> Slot:
        """Like `Window.request`, in the window of the calls of this kind."""
        return (self._by_kind.get(kind) or self._by_kind.setdefault(kind, Window())).request(deadline)
