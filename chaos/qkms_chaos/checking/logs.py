"""Finds the log lines that reveal a bug, whichever faults were injected."""

import re
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path

from qkms_chaos.checking.invariants import CheckResult

INTERNAL_ERRORS = frozenset(
    {
        "face.internal_error",
        "integration.failed",
        "issuer.fetch_fault",
        "link.round_failed",
        "listener.protocol_failed",
        "listener.sweep_failed",
        "node.loop_failed",
        "root.rewrap_failed",
        "rpc.incident",
        "upkeep.step_failed",
    }
)
_EVENT = re.compile(r'"event": "([^"]+)"')
_UNNAMED = re.compile(r'Traceback \(most recent|"code": "INTERNAL"|"internal error: ')
_OF_A_DISK = re.compile(r"OSError|RootStoreError|DiskFault|No space left|Input/output error")
_SHOWN_CHARACTERS = 2_000


def check_logs(paths: Iterable[Path], faulty_disks: Collection[str] = ()) -> CheckResult:
    """Reports each kind of internal error once for each log.

    The members in `faulty_disks` may log the errors of their disks.
    """
    breaches = []
    for path in paths:
        first: dict[str, str] = {}
        counts: Counter[str] = Counter()
        with path.open(errors="replace") as lines:
            for line in lines:
                event = found[1] if (found := _EVENT.search(line)) else ""
                is_error = event in INTERNAL_ERRORS or event == "node.failed" or _UNNAMED.search(line)
                if is_error and not (path.stem in faulty_disks and _OF_A_DISK.search(line)):
                    first.setdefault(event, line.strip()[:_SHOWN_CHARACTERS])
                    counts[event] += 1
        breaches += [f"{path.name} has {counts[event]} like this: {line}" for event, line in first.items()]
    return CheckResult("no log has an internal error", breaches)
