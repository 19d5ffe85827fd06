"""Records the logs that the ledger's tests apply, each with the digest of the state it came to.

A plugin of pytest, run once in a checkout of the release whose logs are wanted:

    PYTHONPATH=tests/vectors pytest -p record_ledger_logs tests/unit/qkms_node/ledger

It keeps as few logs as have every command with every outcome that was met, in `ledger-COMMIT.json.xz`.
"""

import base64
import json
import lzma
import subprocess
from pathlib import Path

import pytest

from ledgers import ledger_world
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import apply
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import digest

Entry = tuple[int, bytes, str]  # time, command, and both names of what happened

LOGS: list[list[Entry]] = []


def do(world: ledger_world.LedgerWorld, command: c.AnyCommand, later_ms: int = 1) -> c.Outcome:
    """As LedgerWorld.do, and keeps the command."""
    if not hasattr(world, "log"):
        world.log = []
        LOGS.append(world.log)
    world.time_ms += later_ms
    data = c.encode_command(command)
    outcome = apply(world.state, c.decode_command(data), world.time_ms)
    world.log.append((world.time_ms, data, f"{type(command).__name__} {outcome.code}"))
    return outcome


def replayed(log: list[Entry]) -> str | None:
    """The digest that a log comes to from the beginning; None where a test had changed the state by hand."""
    state = State()
    for time_ms, data, happened in log:
        command = c.decode_command(data)
        if f"{type(command).__name__} {apply(state, command, time_ms).code}" != happened:
            return None
    return digest(state).hex()


def pytest_configure() -> None:
    ledger_world.LedgerWorld.do = do


def pytest_sessionfinish(session: pytest.Session) -> None:
    left = [(log, found, {happened for *_, happened in log}) for log in LOGS if (found := replayed(log))]
    kept = []
    covered = set()
    while left:
        best = max(left, key=lambda one: len(one[2] - covered) / (20 + len(one[0])))
        if best[2] <= covered:
            break
        left.remove(best)
        covered |= best[2]
        entries = [[time_ms, base64.b64encode(data).decode()] for time_ms, data, _ in best[0]]
        kept.append({"digest": best[1], "entries": entries})
    commit = subprocess.run(["git", "rev-parse", "--short=7", "HEAD"], capture_output=True, text=True, check=True)
    path = Path(__file__).with_name(f"ledger-{commit.stdout.strip()}.json.xz")
    path.write_bytes(lzma.compress(json.dumps(kept).encode(), preset=9))
