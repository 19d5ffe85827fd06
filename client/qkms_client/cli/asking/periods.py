"""Guards against rotation and grace periods that are shorter than intended."""

from typing import Any

import click

from qkms.cli.parameters import Duration
from qkms.durations import describe_duration, is_bare_number
from qkms_client.cli.asking.confirmation import confirm

DAY_S = 86_400
SHORT_ROTATION_S = 3_600
"""A shorter period is usually a mistake: every rotation adds a version that remains."""
SHORT_GRACE_S = DAY_S
"""The default of clusters; with less, a nightly job that needs the version fails only when it is gone."""


class Period(Duration):
    """A duration that is usually days long, so a small number needs a unit: 7 would mean seven seconds."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parses the period. Raises click.BadParameter."""
        seconds = super().convert(value, param, ctx)
        if 0 < seconds < DAY_S and isinstance(value, str) and is_bare_number(value):
            self.fail(f"{value} has no unit; write {value}s, or {value}d for days", param, ctx)
        return seconds


def confirm_period(seconds: float | None, *, yes: bool) -> None:
    """Asks before a key rotates more than once an hour. Raises click.UsageError if the user declines."""
    if seconds and seconds < SHORT_ROTATION_S and not yes:
        confirm(
            f"--rotation-period adds a version every {describe_duration(seconds)}, {DAY_S / seconds:.0f} a day",
            "choose a longer --rotation-period, such as 90d",
            is_deliberate=True,
        )


def confirm_grace(seconds: float | None, version: str, *, yes: bool) -> None:
    """Asks before `version` is destroyed in less than a day. Raises click.UsageError if the user declines."""
    if seconds is not None and seconds < SHORT_GRACE_S and not yes:
        when = f"after {describe_duration(seconds)}" if seconds else "immediately"
        confirm(
            f"--grace destroys {version} {when}, and everything it encrypted is then lost, unless `qkms backup "
            "recover` finds the version in a backup",
            "choose a longer --grace, such as 7d",
            is_deliberate=True,
        )
