"""Judges from the usage figures which versions of a key can be retired. Pure.

Missing figures never count as "unused".
"""

from dataclasses import dataclass
from datetime import datetime
from enum import Enum

from qkms.plurals import count_of
from qkms_client.descriptions.usage import RECENT
from qkms_client.types import Key, KeyVersion, VersionState
from qkms_client.types.usage import KeyUsage


class Need(Enum):
    """Whether callers still need a version. The value is the text that the page shows."""

    PRIMARY = "primary"
    NONE_TO_JUDGE = ""
    IN_USE = "still in use"
    UNKNOWN = "use unknown"
    UNUSED = "can be retired"


@dataclass(frozen=True)
class Use:
    """The calls for one version.

    Attributes:
        detail: The evidence for `need`, in a few words.
        period: The times of its first and its last call.
    """

    need: Need
    detail: str
    period: tuple[datetime, datetime] | None = None


def judge_use(key: Key, version: KeyVersion, usage: KeyUsage | None, now: datetime) -> Use:
    """A version is unused if all calls of the last 32 days, or of its whole life, are known and none needed it."""
    uses = usage.uses if usage else ()
    own = [each for each in uses if each.version == version.version]
    period = (min(each.first_time for each in own), max(each.last_time for each in own)) if own else None
    callers = {each.principal for each in own if each.last_time >= now - RECENT}
    detail = f"last call {period[1]:%Y-%m-%d %H:%M}" if period else ""
    if callers:
        detail = f"{count_of(len(callers), 'caller')}, {detail}"
    if version.state in (VersionState.PRE_ACTIVATION, VersionState.DESTROYED):
        return Use(Need.NONE_TO_JUDGE, detail, period)
    if version.version == key.primary_version:
        return Use(Need.PRIMARY, detail, period)
    if callers:
        return Use(Need.IN_USE, detail, period)
    start = max(now - RECENT, version.create_time or now - RECENT)
    since = usage.coverage.complete_since if usage and not usage.is_truncated else None
    if since is None:
        return Use(Need.UNKNOWN, "the figures are incomplete", period)
    if since > start:
        return Use(Need.UNKNOWN, f"no call since {since:%Y-%m-%d %H:%M}, when counting began", period)
    if any(each.version is None and each.last_time >= start for each in uses):
        return Use(Need.UNKNOWN, "some recent calls name no version", period)
    need = Need.NONE_TO_JUDGE if version.state is VersionState.DESTROY_SCHEDULED else Need.UNUSED
    return Use(need, detail or f"no call since {start:%Y-%m-%d %H:%M}", period)
