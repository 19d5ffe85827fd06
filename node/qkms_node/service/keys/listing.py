"""Lists keys that match a filter, in order of name, a page at a time."""

from dataclasses import dataclass, field

from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.state import State

MAX_SCANNED = 2_000
"""Maximum number of keys to scan while holding the ledger, so that a filter with few matches blocks nobody."""


@dataclass(frozen=True)
class KeyFilter:
    """Selects keys that meet all conditions. `deleted`: tombstones instead of keys; `disabled` None: both."""

    labels: dict[str, str] = field(default_factory=dict)
    algorithm: str = ""
    prefix: str = ""
    disabled: bool | None = None
    deleted: bool = False

    def matches(self, key: KeyRecord) -> bool:
        """Whether the key matches; the caller checks the prefix."""
        return (
            self.labels.items() <= key.labels.items()
            and self.algorithm in ("", key.algorithm)
            and self.disabled in (None, key.disabled)
        )


@dataclass(frozen=True)
class Scan:
    """Result of one scan. `after`: the name to continue from; empty at the end of the listing."""

    keys: list[KeyRecord]
    after: str


def scan(state: State, wanted: KeyFilter, after: str, limit: int) -> Scan:
    """Scans up to MAX_SCANNED keys after `after`; returns up to `limit`. The ledger is locked meanwhile."""
    table = state.tombstones if wanted.deleted else state.keys
    found: list[KeyRecord] = []
    for number, name in enumerate(table.after(after, wanted.prefix), start=1):
        key = table[name]
        if wanted.matches(key) and name not in INTERNAL and (wanted.deleted or not key.delete_ms):
            found.append(key)
        if len(found) == limit or number == MAX_SCANNED:
            return Scan(found, name)
    return Scan(found, "")
