"""Shows who uses the versions of a key, as `qkms keys usage` does."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from nicegui import ui

from qkms_client.console.frame.layout import MAX_ROWS, caption, legend, listing, problem, shown
from qkms_client.console.frame.live import Live, describe_error
from qkms_client.console.keys import timeline
from qkms_client.console.keys.version_use import judge_use
from qkms_client.console.polling.monitor import TIMEOUT_S, Monitor
from qkms_client.descriptions.usage import RECENT, describe_coverage
from qkms_client.errors import PermissionDenied, QkmsError
from qkms_client.types import Key, KeyVersion
from qkms_client.types.usage import KeyUsage

REFRESH_S = 15.0
"""Calls do not change the ledger, so the figures are read this often."""
MAX_CALLERS = 10
_Versions = tuple[Key, Sequence[KeyVersion]]


def add_usage(monitor: Monitor, key_id: str, read: Callable[[], _Versions | None]) -> None:
    """Adds the drawing of the versions that `read` returns, and a table of the key's callers."""
    denial = ""

    async def fetch() -> tuple[_Versions | None, KeyUsage | str, datetime]:
        nonlocal denial
        found = read()
        usage: KeyUsage | str = denial
        try:
            if found is not None and not denial:  # each denied call is an audit record
                usage = await monitor.client.key_usage(key_id, timeout=TIMEOUT_S)
        except QkmsError as error:
            usage = describe_error(error)
            denial = usage if isinstance(error, PermissionDenied) else ""
        return found, usage, datetime.now(UTC)

    Live(monitor, fetch, lambda result: _draw_usage(*result), read, every_s=REFRESH_S)


def _draw_usage(found: _Versions | None, usage: KeyUsage | str, now: datetime) -> None:
    if found is None:
        return
    key, versions = found
    if versions:
        known = None if isinstance(usage, str) else usage
        uses = {each.version: judge_use(key, each, known, now) for each in versions}
        ui.html(timeline.draw_versions(versions, uses, now), sanitize=False).classes("w-full qk-timeline")
        legend(timeline.COLOURS, timeline.LEGEND)
        caption(
            f"A version can be retired if no call has needed it for {RECENT.days} days, or since its creation. "
            "Stored data that nobody has read may still need it. "
            f"Retire it with: qkms keys retire {key.key_id} VERSION"
        )
    if isinstance(usage, str):
        problem(usage)
        return
    newest = sorted(usage.uses, key=lambda each: each.last_time, reverse=True)
    rows = [
        (
            each.version or "unknown",
            each.principal,
            each.method,
            each.calls,
            each.failed,
            each.last_time,
            each.first_time,
        )
        for each in newest[:MAX_ROWS]
    ]
    columns = ("version", "principal", "method", "calls", "failed", "last", "first")
    listing(columns, rows, "No call was counted.", unwrapped=("last", "first"), place="callers")
    if usage.is_truncated or len(newest) > MAX_ROWS:
        problem(f"There are more callers. List them with: qkms keys usage {key.key_id}")
    for sentence in describe_coverage(usage.coverage, shown):
        (problem if usage.coverage.unknown else caption)(f"{sentence[0].upper()}{sentence[1:]}.")


def add_recent_callers(monitor: Monitor, version: KeyVersion) -> Live[KeyUsage | str]:
    """Names the recent callers of a version, or says why they are unknown."""
    key_id = version.name.split("/")[1]
    number = version.version
    since = datetime.now(UTC) - RECENT

    async def fetch() -> KeyUsage | str:
        try:
            return await monitor.client.key_usage(key_id, number, since=since, timeout=TIMEOUT_S)
        except QkmsError as error:
            return str(error)

    def draw(usage: KeyUsage | str) -> None:
        if isinstance(usage, str):
            problem(f"It is unknown who has used version {number}: {usage}")
            return
        uses = sorted(usage.uses, key=lambda each: each.last_time, reverse=True)
        if uses:
            problem(f"Version {number} was used in the last {RECENT.days} days:")
        for each in uses[:MAX_CALLERS]:
            doubt = "" if each.version else ", perhaps with another version"
            ui.label(f"{each.principal} {each.method}, last at {shown(each.last_time)}{doubt}").classes("qk-wrap")
        if usage.is_truncated or len(uses) > MAX_CALLERS:
            problem(f"There are too many callers to show. List them with: qkms keys usage {key_id} {number}")
        elif not uses and (complete_since := usage.coverage.complete_since):
            ui.label(f"No call has used version {number} since {shown(max(since, complete_since))}.")
        for sentence in usage.coverage.unknown:
            problem(f"Version {number} may have other callers, because {sentence}.")

    return Live(monitor, fetch, draw, every_s=REFRESH_S)
