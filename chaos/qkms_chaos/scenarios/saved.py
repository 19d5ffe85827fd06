"""Saves a run for later: run.json has its parameters, faults, times and verdict, next to the history.

Times are those of the history. The file is written last, so a folder that has one holds a complete run.
"""

from collections.abc import Iterator
from pathlib import Path

import msgspec

from qkms_chaos.checking.history import read
from qkms_chaos.faults.nemesis import Happened
from qkms_chaos.scenarios.verdict import Verdict
from qkms_chaos.workload.faulted import FaultedRun
from qkms_qkd.unreadable import UNREADABLE

HISTORY = "history.jsonl"
RECORD = "run.json"


class RunInvalid(Exception):
    """The file is not a valid run record; the message names it."""

    code = "RUN_INVALID"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of run.json. Times are monotonic times of the machine that ran it."""

    scenario: str
    seed: int
    seconds: float
    network: str
    begun: float
    healed: float
    agreed: float
    ended: float
    happened: list[Happened]
    breaches: list[str]
    undecided: list[str]


def build_record(
    scenario: str, seed: int, seconds: float, network: str, run: FaultedRun, verdict: Verdict
) -> Record:
    """The record of a run."""
    return Record(
        scenario=scenario,
        seed=seed,
        seconds=seconds,
        network=network,
        begun=run.begun,
        healed=run.healed,
        agreed=run.agreed,
        ended=run.ended,
        happened=run.happened,
        breaches=verdict.breaches,
        undecided=[one.name for one in verdict.judgements if one.undecided],
    )


def save(folder: Path, record: Record) -> None:
    """Writes the record into the run's folder. Raises OSError."""
    (folder / RECORD).write_bytes(msgspec.json.format(msgspec.json.encode(record)))


def read_record(path: Path) -> Record:
    """Reads a record written by `save`. Raises RunInvalid."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=Record)
    except UNREADABLE as error:
        raise RunInvalid(f"{path} is not a valid run record: {error}") from None


def saved_runs(folder: Path) -> Iterator[tuple[Record, FaultedRun]]:
    """All runs saved under `folder`, in order of their paths. Raises RunInvalid, HistoryInvalid, OSError."""
    for path in sorted(folder.rglob(RECORD)):
        record = read_record(path)
        run = FaultedRun(
            ops=read(path.parent / HISTORY),
            happened=record.happened,
            begun=record.begun,
            healed=record.healed,
            agreed=record.agreed,
            ended=record.ended,
        )
        yield record, run
