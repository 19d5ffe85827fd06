"""Replays the changes of mounts, with the ledger's own rules."""

import msgspec

from qkms_node.ledger import commands as c
from qkms_node.ledger.mounts import rules
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.records import Mutation


class _Detail(msgspec.Struct):
    shown: dict[str, str] = {}
    disable_upsert: bool | None = None


class MountReplay:
    """Changes the mounts of `state`."""

    METHODS = frozenset({"enable_mount", "tune_mount", "disable_mount"})

    def __init__(self, state: State) -> None:
        self._state = state
        self._before = dict(state.mounts.items())
        self._changed: dict[str, int] = {}

    def apply(self, record: Mutation) -> None:
        """Raises Refusal if the record does not fit the state; AuditBroken."""
        request = c.Request("", b"", record.principal)
        path = record.resource.partition("/")[2]
        detail = record.read_detail(_Detail) or _Detail()
        if record.method == "enable_mount":
            rules.enable_mount(self._state, c.EnableMount(request, path, detail.shown))
        elif record.method == "tune_mount":
            rules.tune_mount(self._state, c.TuneMount(request, path, detail.shown, detail.disable_upsert))
        else:
            rules.disable_mount(self._state, c.DisableMount(request, path))
        self._changed[path] = record.time_ms

    def finish(self, findings: Findings) -> None:
        """Reports the difference from the backup."""
        for path, time_ms in self._changed.items():
            old = self._before.get(path)
            new = self._state.mounts.get(path)
            if old != new:
                text = "disabled" if new is None else "enabled" if old is None else "tuned"
                findings.applied.append(Finding(f"mounts/{path}", text, time_ms))
