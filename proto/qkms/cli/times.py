"""Shows times with their zone, and reads them back, so that whatever a person sees fits every option."""

import re
from datetime import UTC, datetime
from typing import Any

import click

from qkms.cli import tables

_NAMED_UTC = re.compile(r"\s*UTC$", re.IGNORECASE)


def format_time(time: datetime) -> str:
    """The time in UTC, with that zone."""
    return f"{time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def format_for_stdout(time: datetime) -> str:
    """Like `format_time`, but without the zone in a pipe, where scripts count the words of a line."""
    return format_time(time) if tables.is_terminal() else format_time(time).removesuffix(" UTC")


class TimeType(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.4
    """A time in ISO 8601, or as `format_time` writes it; UTC if it has no zone.

    Warns of what was probably not meant. `may_be_future`: a time that is still to come needs no warning.
    """

    name = "time"

    def __init__(self, *, may_be_future: bool = False) -> None:
        self._may_be_future = may_be_future

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        """Parses the time. Raises click.BadParameter."""
        text, is_utc = _NAMED_UTC.subn("", str(value).strip())
        try:
            given = datetime.fromisoformat(text)
            time = given.astimezone(UTC) if given.tzinfo else given.replace(tzinfo=UTC)
        except ValueError, OverflowError:
            raise click.BadParameter(f"{value!r} is not a time like 2026-01-31T12:00:00Z", ctx, param) from None
        if is_utc and given.utcoffset():
            raise click.BadParameter(f"{value!r} names two zones; leave one out", ctx, param)
        program = ctx.find_root().info_name if ctx else None
        prefix = f"{program or 'qkms'}: warning: {param.opts[0] if param else 'the time'}"
        if not (given.tzinfo or is_utc) and (local := _read_as_local(given)):
            advice = f"for this machine's zone, write {local.isoformat()}"
            click.echo(f"{prefix} has no zone, so it means {format_time(time)}; {advice}", err=True)
        if time > datetime.now(UTC) and not self._may_be_future:
            click.echo(f"{prefix} is in the future: {format_time(time)}; check its zone", err=True)
        return time


def _read_as_local(given: datetime) -> datetime | None:
    """Returns a time without a zone, interpreted as local time.

    The result is None if local time is UTC, or if the system has no zone for so distant a time.
    """
    try:
        local = given.astimezone()
    except ValueError, OverflowError, OSError:
        return None
    return local if local.utcoffset() else None
