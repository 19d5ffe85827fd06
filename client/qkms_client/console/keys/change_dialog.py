"""The dialog that says what a change will do, and asks before it happens."""

import math
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

from nicegui import ui
from nicegui.elements.mixins.disableable_element import DisableableElement

from qkms.durations import describe_duration
from qkms_client.console.frame.approvals import run_in_dialog
from qkms_client.console.frame.layout import action_button, caption, open_dialog, problem, shown
from qkms_client.console.frame.live import follow, is_transient
from qkms_client.console.keys.changes import Change
from qkms_client.console.keys.key_usage import add_recent_callers
from qkms_client.console.polling.monitor import Monitor
from qkms_client.errors import Category, QkmsError


def add_buttons(
    monitor: Monitor, offer: Callable[[], Sequence[Change]], what: str, done: Callable[[], object]
) -> None:
    """Adds a button for each change that `offer` returns now. `done` is called after a change."""

    def find(label: str) -> Change | None:
        return next((each for each in offer() if each.label == label), None)

    def open_change(label: str) -> None:
        if (change := find(label)) is None:
            return

        def is_outdated() -> bool:
            present = find(label)
            return present is None or (present.effects, present.obstacle) != (change.effects, change.obstacle)

        confirm(monitor, change, what, done, is_outdated=is_outdated)

    for change in offer():
        button = action_button(change.label, what, partial(open_change, change.label))
        if change.dangerous:
            button.props("color=negative")


def confirm(
    monitor: Monitor,
    change: Change,
    what: str,
    done: Callable[[], object],
    *,
    form: Callable[[], Sequence[DisableableElement]] = tuple,
    is_outdated: Callable[[], bool] = lambda: False,
) -> None:
    """Opens the dialog of a change. Its attempts share a request id until one is definitely refused.

    Args:
        form: Adds the inputs that the change reads.
        is_outdated: Whether the change would no longer do what the dialog says.
    """
    request_id = uuid4()
    may_have_happened = False
    is_running = False

    def find_obstacle() -> str:
        if is_running or may_have_happened:  # the change itself may be what has changed the key
            return ""
        if is_outdated():
            return "This no longer holds, because the key or the cluster has changed. Cancel, and look again."
        if callers is not None and not callers.has_result and not change.obstacle:
            return "This is possible once the version's callers have loaded."
        left_s = (change.not_before - datetime.now(UTC)).total_seconds() if change.not_before else 0
        if left_s > 0 and not change.obstacle:
            return (
                f"This is possible from {shown(change.not_before)}, in {describe_duration(math.ceil(left_s))}. "
                "Until then, nodes and verifiers may not know the new version."
            )
        return change.obstacle

    async def run() -> None:
        nonlocal request_id, may_have_happened, is_running
        if is_running or find_obstacle():
            return
        is_running = True
        for element in (button, *inputs):
            element.disable()
        error_label.set_text("")
        try:
            await run_in_dialog(dialog, waiting, partial(change.run, request_id=request_id))
        except (QkmsError, ValueError) as error:
            again = isinstance(error, QkmsError) and is_transient(error)
            may_have_happened |= isinstance(error, QkmsError) and error.category is Category.UNANSWERED
            error_label.set_text(f"{error} Try again: the change happens only once." if again else str(error))
            is_running = False
            button.set_enabled(not find_obstacle())
            if not may_have_happened:  # otherwise a retry must be the same request
                request_id = request_id if again else uuid4()
                for element in inputs:
                    element.enable()
        else:
            dialog.close()
            done()

    with open_dialog(f"{change.label} {what}?") as dialog:
        for effect in change.effects:
            ui.label(effect).classes("qk-wrap")
        if grace := change.grace:
            follow(
                lambda: f"The erasure is on {datetime.now(UTC) + grace:%Y-%m-%d at %H:%M} UTC, or later.",
                _emphasize,
            )
        callers = None if change.withdraws is None else add_recent_callers(monitor, change.withdraws)
        inputs = form()
        for each in inputs:
            if type(each) in (ui.input, ui.number):  # a text area or a list needs Enter itself
                each.on("keydown.enter", run)
        follow(lambda: f"Request {request_id}", caption)
        warning = "Writes have stopped: this cannot succeed until the cluster has a quorum again."
        follow(lambda: monitor.writes_stopped, lambda stopped: problem(warning) if stopped else None)
        follow(find_obstacle, lambda text: _emphasize(text) if text else None)
        waiting = ui.label().classes("w-full qk-wrap").props('aria-live="polite"')
        error_label = problem("")
        with ui.row().classes("w-full justify-end"):
            ui.button("Cancel", on_click=dialog.close).props("flat no-caps")
            colour = "negative" if change.dangerous else "primary"
            button = ui.button(change.label, on_click=run).props(f"color={colour} no-caps")
            if not inputs and not change.dangerous:
                button.props("autofocus")
        follow(lambda: not (is_running or find_obstacle()), button.set_enabled)


def _emphasize(text: str) -> None:
    ui.label(text).classes("text-weight-bold")
