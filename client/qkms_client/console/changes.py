"""Changes of keys: what is offered in which state, what each does, and a dialog that asks before it happens."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

from nicegui import ui

from qkms_client.aio.client import AsyncClient
from qkms_client.errors import Category, QkmsError
from qkms_client.types import Key, KeyState, KeyVersion, VersionState


@dataclass(frozen=True)
class Change:
    """A change that an operator may choose. `run` takes the request id, so a retry has no second effect."""

    label: str
    effect: str
    run: Callable[..., Awaitable[object]]
    dangerous: bool = False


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
    following, primary = key.version_count + 1, key.primary_version
    found = [
        Change(
            "Rotate",
            f"Version {following} is created and protects new data from now on. Data under version {primary} and "
            "older ones stays readable.",
            partial(client.rotate_key, key, expected_primary_version=primary),
        ),
        Change(
            "Disable", "Nobody can use the key until it is enabled again.", partial(client.disable_key, key), True
        ),
    ]
    if not key.staged_version:
        text = f"Version {following} is created. It protects nothing before it is validated and activated."
        found.insert(1, Change("Stage", text, partial(client.stage_version, key)))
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


def buttons(changes: Sequence[Change], what: str, done: Callable[[], object]) -> None:
    """A button for every change, each with its dialog. `done` is called after a change."""
    for change in changes:
        button = ui.button(change.label, on_click=partial(_confirm, change, what, done)).props(
            "outline no-caps padding='4px 12px'"
        )
        button.props(f'aria-label="{change.label} {what}"')
        if change.dangerous:
            button.props("color=negative")


def _confirm(change: Change, what: str, done: Callable[[], object]) -> None:
    request_id = uuid4()  # one for all attempts of this dialog
    with ui.dialog(value=True).props("persistent") as dialog, ui.card().classes("max-w-lg"):
        ui.label(f"{change.label} {what}?").classes("text-h6")
        ui.label(change.effect)
        ui.label(f"Request {request_id}").classes("text-caption opacity-70")
        error_label = ui.label().classes("text-negative").props('role="alert"')

        async def run() -> None:
            confirm.disable()
            try:
                await change.run(request_id=request_id)
            except QkmsError as error:
                again = error.category in (Category.UNAVAILABLE, Category.UNANSWERED)
                error_label.set_text(f"{error} Try again: the change happens only once." if again else str(error))
                confirm.set_enabled(again)
            else:
                dialog.close()
                done()

        with ui.row().classes("w-full justify-end"):
            ui.button("Cancel", on_click=dialog.close).props("flat no-caps")
            colour = "negative" if change.dangerous else "primary"
            confirm = ui.button(change.label, on_click=run).props(f"color={colour} no-caps autofocus")
