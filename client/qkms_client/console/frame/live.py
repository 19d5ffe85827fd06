"""Parts of a page that fill in after it is drawn, and then follow the cluster. No page waits for a node."""

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime

from nicegui import ui

from qkms.cli.times import format_time
from qkms_client.console.polling.monitor import POLL_INTERVAL_S, Monitor
from qkms_client.errors import Category, PermissionDenied, QkmsError

TICK_S = 0.25
SLOW_S = 5.0
"""After waiting this long for the cluster, a page says so."""
BLIND_S = 10.0
"""A viewer who may not read the status does not learn of changes, so the page reads this often."""


def follow[T](read: Callable[[], T], draw: Callable[[T], object]) -> ui.column:
    """Draws what `read` returns, and again whenever that changes. `read` must not wait."""
    area = ui.column().classes("w-full gap-2")
    shown = list[T]()

    def update() -> None:
        if shown != [value := read()]:
            shown[:] = [value]
            with area.clear():
                draw(value)

    update()
    ui.timer(2 * TICK_S, update)
    return area


def is_transient(error: QkmsError) -> bool:
    """Whether a retry may succeed."""
    return error.category in (Category.UNAVAILABLE, Category.UNANSWERED)


def set_stale(element: ui.element, is_stale: bool) -> None:
    """Turns an answer grey while it does not belong to the present question, or may be out of date."""
    if is_stale:
        element.classes("qk-stale")
    else:
        element.classes(remove="qk-stale")


class Live[T]:
    """Draws what `fetch` reads from the cluster, or its error.

    It reads again after each change of the ledger, at once when `inputs` returns something else, and after
    `every_s` if that is given. A result belongs to its inputs: when they change, it turns grey until the next one
    replaces it. While the cluster fails or is slow, the last result for the same inputs stays in grey, with its
    time.
    """

    def __init__(
        self,
        monitor: Monitor,
        fetch: Callable[[], Coroutine[None, None, T]],
        draw: Callable[[T], object],
        inputs: Callable[[], object] = lambda: None,
        *,
        every_s: float = math.inf,
    ) -> None:
        self._monitor = monitor
        self._fetch = fetch
        self._draw = draw
        self._inputs = inputs
        self._every_s = every_s
        self._task: asyncio.Task[T] | None = None
        self._asked: tuple[object, object] | None = None
        self._revision = 0
        self._started_at = 0.0
        self._due_at = math.inf
        self._shown: list[T] = []
        self._shown_for: object = None
        self._read_time = datetime.now(UTC)
        self._error = ui.label().classes("text-negative").props('role="alert"')
        self._error.bind_visibility_from(self._error, "text", backward=bool)
        with ui.column().classes("w-full gap-2") as self._area:
            ui.label("Waiting for the cluster…").classes("opacity-70")
        ui.timer(TICK_S, self._tick)

    @property
    def has_result(self) -> bool:
        """Whether a result is drawn, even a grey one."""
        return bool(self._shown)

    def reload(self) -> None:
        """Reads again now, or when the present read has ended."""
        self._revision = -1

    def _tick(self) -> None:
        monitor = self._monitor
        inputs = self._inputs()
        now = time.monotonic()
        is_due = now >= self._due_at or monitor.revision != self._revision
        if (inputs, monitor.consistency) != self._asked or (self._task is None and is_due):
            self._start(inputs)
        elif self._task is not None and self._task.done():
            task = self._task
            self._task = None
            self._show(task, inputs)
        elif self._task is not None and now - self._started_at > SLOW_S and not self._error.text:
            self._show_problem("The cluster has not responded yet.", keeps=inputs == self._shown_for)

    def _start(self, inputs: object) -> None:
        if self._task is not None:
            self._task.cancel()
        if inputs != self._shown_for:
            set_stale(self._area, True)
        if self._asked is not None and inputs != self._asked[0]:
            self._error.set_text("")
        self._asked = inputs, self._monitor.consistency
        self._revision = self._monitor.revision
        self._started_at = time.monotonic()
        self._due_at = math.inf
        self._task = asyncio.create_task(self._fetch())
        # The page may be closed before anybody asks for the error.
        self._task.add_done_callback(lambda task: task.cancelled() or task.exception())

    def _show(self, task: asyncio.Task[T], inputs: object) -> None:
        try:
            result = task.result()
        except (QkmsError, ValueError) as error:
            retries = isinstance(error, QkmsError) and is_transient(error)
            self._due_at = time.monotonic() + POLL_INTERVAL_S if retries else math.inf
            self._show_problem(describe_error(error), keeps=retries and inputs == self._shown_for)
            return
        self._due_at = time.monotonic() + min(self._every_s, math.inf if self._monitor.responding else BLIND_S)
        self._read_time = datetime.now(UTC)
        self._shown_for = inputs
        self._error.set_text("")
        set_stale(self._area, False)
        if self._shown != [result]:
            self._shown = [result]
            with self._area.clear():
                self._draw(result)

    def _show_problem(self, text: str, *, keeps: bool) -> None:
        if keeps and self._shown:
            text = f"{text.removesuffix('.')}. What follows is from {format_time(self._read_time)}."
            set_stale(self._area, True)
        else:
            self._shown = []
            self._area.clear()
        self._error.set_text(text)


def describe_error(error: Exception) -> str:
    """Returns the text for a read that has failed."""
    is_denied = isinstance(error, PermissionDenied)
    return f"You may not see this. {error}" if is_denied else str(error)
