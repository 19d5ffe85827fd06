"""Lets the call of a dialog wait for a second person, as a command does."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar

from nicegui import ui

from qkms.approvals import describe_wait

WATCH_S = 0.2
_listener: ContextVar[Callable[[str], None]] = ContextVar("listener")


def announce(approval_id: str) -> None:
    """Passes an id to the dialog whose call waits for it. All dialogs share one client, which calls this."""
    if show := _listener.get(None):
        show(approval_id)


async def run_in_dialog[T](dialog: ui.dialog, label: ui.label, call: Callable[[], Awaitable[T]]) -> T:
    """Returns the result of `call`. While it waits for an approval, `label` shows the id.

    Raises:
        CancelledError: The user has closed the dialog or its page during that wait, which ends the call.
    """
    is_waiting = False

    def show(approval_id: str) -> None:
        nonlocal is_waiting
        is_waiting = True
        label.set_text(f"This dialog is {describe_wait(approval_id)}")

    token = _listener.set(show)
    task = asyncio.ensure_future(call())
    _listener.reset(token)
    while not task.done():
        await asyncio.wait([task], timeout=WATCH_S)
        if is_waiting and (dialog.is_deleted or not dialog.value):
            task.cancel()
    label.set_text("")
    return task.result()
