"""Says when a key was last used, in words that never make "unknown" look like "unused"."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta

from qkms_client.descriptions.versions import FormatTime
from qkms_client.types import Key
from qkms_client.types.usage import Coverage, LastUses

RECENT = timedelta(days=32)
"""Callers within this time are recent, so that a monthly job is among them."""


def describe_last_use(key: Key, uses: LastUses) -> str:
    """Returns `TIME` in UTC, `TIME or later`, `never`, `not since TIME` or `unknown`."""
    since = uses.coverage.complete_since
    if (time := uses.times.get(key.key_id)) is not None:
        return f"{time:%Y-%m-%d %H:%M:%S}" + ("" if since is not None and since <= time else " or later")
    if since is None or key.key_id not in uses.times:
        return "unknown"
    is_covered = key.create_time is not None and since <= key.create_time
    return "never" if is_covered else f"not since {since:%Y-%m-%d %H:%M:%S}"


def describe_coverage(coverage: Coverage, format_time: FormatTime) -> Iterator[str]:
    """Yields since when each member has counted, and whose calls are missing."""
    members = defaultdict(list)
    for member in coverage.members:
        if member.since is not None:
            members[format_time(member.since)].append(member.node)
    for since, nodes in members.items():
        yield f"counted since {since} at {', '.join(nodes)}"
    for node, time in coverage.removed.items():
        yield f"not counted: {node} before its removal by {format_time(time)}"
    for sentence in coverage.unknown:
        yield f"the result is incomplete: {sentence}"
