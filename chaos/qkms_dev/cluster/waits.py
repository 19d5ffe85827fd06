"""Waits by polling until a deadline, never by sleeping for a fixed time.

Deadlines are meant for an idle machine. `QKMS_PATIENCE=5` makes all of them five times as long, for a slow or busy
machine; the tests set it.
"""

import os
import time
from collections.abc import Callable

POLL_S = 0.05
MAX_PAUSE_S = 3.0
VARIABLE = "QKMS_PATIENCE"

OnProgress = Callable[[str], None]
"""Receives progress notes for the user."""


class NotYet(Exception):
    """Raised by a probe; the message describes what it saw instead of the expected state."""


class WaitExpired(Exception):
    """A deadline passed; the message has the expected state and what was seen last."""


def patient(seconds: float) -> float:
    """Scales a deadline for an idle machine to this one. Raises ValueError."""
    text = os.environ.get(VARIABLE, "1")
    try:
        factor = float(text)
    except ValueError:
        factor = 0.0
    if not 0 < factor <= 1000:
        raise ValueError(f"{VARIABLE}: {text!r} is not a factor over 0 and up to 1000")
    return seconds * factor


def wait_for[T](
    what: str,
    probe: Callable[[], T],
    timeout_s: float,
    poll_s: float = POLL_S,
    on_progress: OnProgress = lambda _: None,
) -> T:
    """Polls `probe` until it returns instead of raising NotYet. Raises WaitExpired.

    `timeout_s` is for an idle machine; see `patient`. `on_progress` receives what each attempt saw. Probes
    must leave the processor to what they wait for. So one that runs programs is repeated less often, and on a busy
    machine, so is any probe of a long wait.
    """
    allowed = patient(timeout_s)
    began = time.monotonic()
    deadline = began + allowed
    while True:
        used_s = _measure_children()
        try:
            return probe()
        except NotYet as seen:
            on_progress(str(seen))
            if time.monotonic() >= deadline:
                raise WaitExpired(f"waited {allowed:g} s for {what}; last seen: {seen}") from None
        after_programs_s = min(2 * (_measure_children() - used_s), MAX_PAUSE_S)
        after_waiting_s = min((time.monotonic() - began) / 10, patient(poll_s), 5 * POLL_S)
        time.sleep(max(poll_s, after_programs_s, after_waiting_s))


def _measure_children() -> float:
    """CPU seconds of all child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system
