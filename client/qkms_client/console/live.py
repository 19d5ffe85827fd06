"""Parts of a page that fill in after it is drawn, and then follow the cluster. No page waits for a node."""

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Generic, TypeVar

from nicegui import ui

from qkms_client.console.monitor import POLL_INTERVAL_S, Monitor
from qkms_client.errors import Category, QkmsError

TICK_S = 0.25
_T = TypeVar("_T")


def follow(read: Callable[[], _T], draw: Callable[[_T], object]) -> ui.column:
    """Draws what `read` returns, and again whenever that changes. `read` must not wait."""
    area = ui.column().classes("w-full gap-2")
    shown = list[_T]()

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


class Live(Generic[_T]):
    """Draws what `fetch` reads from the cluster, or its error. While the cluster fails, the last result stays.

    Reads again after each change of the ledger, and at once when `inputs` returns something else.
    """

    def __init__(
        self,
        monitor: Monitor,
        fetch: Callable[[], Coroutine[None, None, _T]],
        draw: Callable[[_T], object],
        inputs: Callable[[], object] = lambda: None,
    ) -> None:
        self._monitor = monitor
        self._fetch = fetch
        self._draw = draw
        self._inputs = inputs
        self._task: asyncio.Task[_T] | None = None
        self._asked: object = None
        self._revision = 0
        self._retry_at: float | None = None
        self._shown: list[_T] = []
        self._error = ui.label().classes("text-negative").props('role="alert"')
        self._error.bind_visibility_from(self._error, "text", backward=bool)
        with ui.column().classes("w-full gap-2") as self._area:
            ui.label("Waiting for the cluster…").classes("opacity-70")
        ui.timer(TICK_S, self._tick)

    def reload(self) -> None:
        """Reads again now."""
        self._asked = None

    def _tick(self) -> None:
        monitor = self._monitor
        asked = self._inputs(), monitor.consistency
        is_due = self._retry_at is not None and time.monotonic() >= self._retry_at
        if asked != self._asked or (self._task is None and (is_due or monitor.revision != self._revision)):
            if self._task is not None:
                self._task.cancel()
            self._asked = asked
            self._revision = monitor.revision
            self._retry_at = None
            self._task = asyncio.create_task(self._fetch())
            # The page may be closed before anybody asks for the error.
            self._task.add_done_callback(lambda task: task.cancelled() or task.exception())
        elif self._task is not None and self._task.done():
            task = self._task
            self._task = None
            self._show(task)

    def _show(self, task: asyncio.Task[_T]) -> None:
        try:
            result = task.result()
        except (QkmsError, ValueError) as error:
            retries = isinstance(error, QkmsError) and is_transient(error)
            self._retry_at = time.monotonic() + POLL_INTERVAL_S if retries else None
            if not (retries and self._shown):
                self._shown = []
                self._area.clear()
            self._error.set_text(f"{error} (what follows may be out of date)" if self._shown else str(error))
            return
        self._error.set_text("")
        if self._shown != [result]:
            self._shown = [result]
            with self._area.clear():
                self._draw(result)
