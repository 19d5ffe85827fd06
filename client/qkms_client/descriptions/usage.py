"""Says when a key was last used, in words that never make "unknown" look like "unused"."""

from qkms_client.types import Key
from qkms_client.types.usage import LastUses


def describe_last_use(key: Key, uses: LastUses) -> str:
    """Returns `TIME` in UTC, `TIME or later`, `never`, `not since TIME` or `unknown`."""
    since = uses.coverage.complete_since
    if (time := uses.times.get(key.key_id)) is not None:
        return f"{time:%Y-%m-%d %H:%M:%S}" + ("" if since is not None and since <= time else " or later")
    if since is None or key.key_id not in uses.times:
        return "unknown"
    is_covered = key.create_time is not None and since <= key.create_time
    return "never" if is_covered else f"not since {since:%Y-%m-%d %H:%M:%S}"
