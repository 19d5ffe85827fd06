"""Changes of keys: what is offered in which state, what each does, and a dialog that asks before it happens."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

from nicegui import ui
from nicegui.elements.mixins.disableable_element import DisableableElement

from qkms_client.aio.client import AsyncClient
from qkms_client.console.approvals import run_in_dialog
from qkms_client.console.layout import action_button, open_dialog, problem
from qkms_client.console.live import follow, is_transient
from qkms_client.console.monitor import Monitor
from qkms_client.errors import Category, QkmsError
from qkms_client.types import Key, KeyRotation, KeyState, KeyVersion, VersionState


@dataclass(frozen=True)
class Change:
    """A change that an operator may choose. `run` takes the request id, so a retry has no second effect.

    `form` adds the inputs that `run` reads.
    """

    label: str
    effect: str
    run: Callable[..., Awaitable[object]]
    dangerous: bool = False
    form: Callable[[], Sequence[DisableableElement]] = tuple


def of_key(client: AsyncClient, key: Key) -> list[Change]:
    """What can be done to a whole key."""
    if key.state is KeyState.DELETED:
        return []
    if key.state is KeyState.DISABLED:
        return [
            Change(
                "Enable", "Everybody whom policy allows can use the key again.", partial(client.enable_key, key)
            )
        ]
    primary = key.primary_version
    found = [
        Change(
            "Rotate",
            f"A new version is created and protects new data from now on. Data under version {primary} and "
            "older ones stays readable.",
            partial(client.rotate_key, key, expected_primary_version=primary),
        ),
        Change(
            "Disable", "Nobody can use the key until it is enabled again.", partial(client.disable_key, key), True
        ),
    ]
    if key.protection and key.protection.rotation in (KeyRotation.FIXED, KeyRotation.BY_IMPORT):
        return found[1:]
    if key.lead_time:
        text = (
            f"A new version replaces version {primary} now. Verifiers that do not know it reject its signatures."
        )
        now = partial(client.rotate_key, key, expected_primary_version=primary, immediately=True)
        found[0] = Change("Rotate immediately", text, now, True)
        text = f"The next version is published now, and signs after the lead time of {key.lead_time}."
        found.insert(
            0, Change("Rotate", text, partial(client.begin_rotation, key, expected_primary_version=primary))
        )
    if not key.staged_version:
        text = "A new version is created. It protects nothing before it is validated and activated."
        found.insert(-1, Change("Stage", text, partial(client.stage_version, key)))
    return found


def of_version(client: AsyncClient, key: Key, version: KeyVersion) -> list[Change]:
    """What can be done to one version."""
    number = version.version
    match version.state:
        case VersionState.PRE_ACTIVATION if version.staging is not None and version.staging.validate_time is None:
            text = f"The cluster checks that a quorum of nodes can unwrap version {number}."
            return [Change("Validate", text, partial(client.validate_version, version))]
        case VersionState.PRE_ACTIVATION:
            text = f"Version {number} protects new data from now on, in place of version {key.primary_version}."
            call = partial(client.activate_version, version, expected_primary_version=key.primary_version)
            return [Change("Activate", text, call)]
        case VersionState.ACTIVE | VersionState.DEACTIVATED:
            text = f"Data under version {number} cannot be read until the version is enabled again."
            return [Change("Disable", text, partial(client.disable_version, version), True)]
        case VersionState.SUSPENDED:
            text = f"Data under version {number} can be read again."
            ended = (
                f"Version {number} is erased after the grace period. Data under it is then lost permanently; "
                "until then you can restore it."
            )
            return [
                Change("Enable", text, partial(client.enable_version, version)),
                Change("Destroy", ended, partial(client.destroy_version, version), True),
            ]
        case VersionState.DESTROY_SCHEDULED:
            text = f"Version {number} is not erased. It stays disabled."
            return [Change("Restore", text, partial(client.restore_version, version))]
    return []


def buttons(monitor: Monitor, changes: Sequence[Change], what: str, done: Callable[[], object]) -> None:
    """A button for every change, each with its dialog. `done` is called after a change."""
    for change in changes:
        button = action_button(change.label, what, partial(confirm, monitor, change, what, done))
        if change.dangerous:
            button.props("color=negative")


def confirm(monitor: Monitor, change: Change, what: str, done: Callable[[], object]) -> None:
    """Opens the dialog of a change. Its attempts share a request id until one is definitely refused."""
    request_id = uuid4()
    may_have_happened = False

    async def run() -> None:
        nonlocal request_id, may_have_happened
        for element in (button, *inputs):
            element.disable()
        error_label.set_text("")
        try:
            await run_in_dialog(dialog, waiting, partial(change.run, request_id=request_id))
        except (QkmsError, ValueError) as error:
            again = isinstance(error, QkmsError) and is_transient(error)
            may_have_happened |= isinstance(error, QkmsError) and error.category is Category.UNANSWERED
            error_label.set_text(f"{error} Try again: the change happens only once." if again else str(error))
            button.set_enabled(again or bool(inputs))
            if not may_have_happened:  # otherwise a retry must be the same request
                request_id = request_id if again else uuid4()
                for element in inputs:
                    element.enable()
        else:
            dialog.close()
            done()

    with open_dialog(f"{change.label} {what}?") as dialog:
        ui.label(change.effect)
        inputs = change.form()
        follow(lambda: f"Request {request_id}", lambda text: ui.label(text).classes("text-caption opacity-70"))
        warning = "Writes have stopped: this cannot succeed until the cluster has a quorum again."
        follow(lambda: monitor.writes_stopped, lambda stopped: problem(warning) if stopped else None)
        waiting = ui.label().classes("w-full qk-wrap").props('aria-live="polite"')
        error_label = problem("")
        with ui.row().classes("w-full justify-end"):
            ui.button("Cancel", on_click=dialog.close).props("flat no-caps")
            colour = "negative" if change.dangerous else "primary"
            button = ui.button(change.label, on_click=run).props(f"color={colour} no-caps")
            if not inputs:
                button.props("autofocus")
