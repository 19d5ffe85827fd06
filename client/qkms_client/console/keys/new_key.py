"""The dialog that creates a key."""

from datetime import timedelta
from uuid import UUID

from nicegui import ui
from nicegui.elements.mixins.disableable_element import DisableableElement

from qkms_client.console.frame.layout import caption
from qkms_client.console.keys.change_dialog import confirm
from qkms_client.console.keys.changes import Change
from qkms_client.console.keys.key_tools import parse_pairs
from qkms_client.console.polling.monitor import Monitor
from qkms_client.types import Algorithm, Grade

MAX_DAYS = 36_500
_GRADES = {Grade.UNSPECIFIED: "any"} | {grade: str(grade) for grade in (Grade.PQC, Grade.QKD, Grade.QKD_PQC)}


def open_new_key_dialog(monitor: Monitor) -> None:
    """Asks for the settings, creates the key, and opens its page."""
    form = _Form(monitor)
    effect = "Its first version is active at once. The command qkms keys create has more settings."
    change = Change("Create", [effect], form.create)
    confirm(monitor, change, "a key", lambda: ui.navigate.to(f"/keys/{form.key_id}"), form=form.add)


class _Form:
    def __init__(self, monitor: Monitor) -> None:
        self._client = monitor.client
        self.key_id = ""

    def add(self) -> list[DisableableElement]:
        self._name = ui.input("Name").props("autofocus")
        self._algorithm = ui.select([*map(str, Algorithm)], value=str(Algorithm.AES_256_GCM), label="Algorithm")
        self._grade = ui.select(_GRADES, value=Grade.UNSPECIFIED, label="Required grade")
        self._days = ui.number("Days between rotations", placeholder="only on request").props("stack-label")
        self._labels = ui.textarea("Labels: NAME=VALUE on each line").props("rows=2")
        fields: list[DisableableElement] = [self._name, self._algorithm, self._grade, self._days, self._labels]
        for field in fields:
            field.props("outlined dense").classes("w-full")
        self._protected = ui.checkbox("Protect from deletion")
        caption("RSA, ECDSA and Ed25519 keys are not quantum-safe, whichever grade their root has.")
        return [*fields, self._protected]

    async def create(self, request_id: UUID) -> None:
        """Raises QkmsError or ValueError."""
        days = self._days.value
        if days is not None and not 0 < days <= MAX_DAYS:
            raise ValueError(f"The days between rotations must be above 0 and at most {MAX_DAYS}, or empty.")
        key = await self._client.create_key(
            self._name.value.strip(),
            algorithm=self._algorithm.value,
            required_grade=self._grade.value or None,
            rotation_period=timedelta(days=days) if days else None,
            labels=parse_pairs(self._labels.value, "labels"),
            deletion_protection=self._protected.value,
            request_id=request_id,
        )
        self.key_id = key.key_id
