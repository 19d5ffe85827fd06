"""History of client operations: one JSON object per line, written when the operation ends. Contains no secrets.

    {"process": "c3", "call": "rotate", "key": "k1", "args": {...}, "start": 12.3, "end": 12.4,
     "outcome": "ok", "answer": {...}, "node": "node-1"}

Times are seconds of the monotonic clock of the machine that all clients share. `end` is null for an operation that
was never answered. Plaintexts and keys are identified by a fingerprint: 16 hexadecimal digits of SHA-256.

`outcome` states what is known of the effect: `ok`; `refused`, certainly none, with its stable reason; `unknown`,
either now, later or never. Arguments and answers of each call (None where one does not apply):

    create    request_id                    -> version, revision, replayed
    rotate    request_id, expected          -> version, epoch, qkd_keys, revision, replayed
    stage     request_id                    -> version, revision, replayed
    activate  request_id, version           -> primary, revision, replayed, already_active
    validate, abort, disable, enable, destroy   request_id, version -> revision, replayed
    get       level, bound_ms               -> primary, revision, level, staleness_ms
    encrypt   fingerprint, level, bound_ms  -> version, revision, level, staleness_ms
    decrypt   version, fingerprint          -> fingerprint, revision, level, staleness_ms

`epoch` is the root epoch of the version, `qkd_keys` the space-separated key_IDs of the QKD keys in that epoch.

Calls outside the model of a key:

    update    replaces the key's labels       -> revision
    draw      for the pair `key` (master/slave)  -> key_ids, space-separated
    collect   key_ids                           -> key_ids

Entries that are not calls on a key, but observations of the cluster or changes to it:

    watch     resumed             -> after          a watch started after this revision
    event                         -> revision, type, version, state: an event of a watch, about key `key`
    watched                                         whether a watch reached the last event of the run
    add, promote, remove                            a change of the member `key`
    audited                       -> line           an audit record, as stored on `node` at the end
    members                       -> per member its role and acting role, as reported by `node` at the end

A client (`process`) runs one operation at a time. Each line is written when its operation ends, so lines are in
order of their ends.
"""

import hashlib
import threading
from collections.abc import Iterator, Mapping
from enum import StrEnum
from pathlib import Path
from types import TracebackType
from typing import BinaryIO

import msgspec

from qkms_qkd.unreadable import UNREADABLE

CHANGES = frozenset({"create", "rotate", "stage", "validate", "activate", "abort", "disable", "enable", "destroy"})
READS = frozenset({"get", "encrypt", "decrypt"})
"""Calls on a key that change it, and calls that only read or use it."""
WRITES = CHANGES | {"update", "draw", "collect"}
"""All calls that need a quorum."""

Value = str | int | float | bool | None | dict[str, str]


class Outcome(StrEnum):
    """What is known of an operation's effect."""

    OK = "ok"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class HistoryInvalid(Exception):
    """The file is not a valid history; the message names the line."""

    code = "HISTORY_INVALID"


class Op(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One operation of one client. `node`: the node that answered."""

    process: str
    call: str
    key: str
    start: float
    end: float | None
    outcome: Outcome
    args: dict[str, Value] = {}
    answer: dict[str, Value] = {}
    reason: str = ""
    node: str = ""

    def __str__(self) -> str:
        until = "never answered" if self.end is None else f"{self.end:.3f}"
        args = ", ".join(f"{name}={value}" for name, value in self.args.items() if value is not None)
        answer = ", ".join(f"{name}={value}" for name, value in self.answer.items() if value is not None)
        result_text = f"{self.outcome} {self.reason}".strip() + (f" ({answer})" if answer else "")
        return f"[{self.start:.3f} to {until}] {self.process} {self.call} {self.key} ({args}): {result_text}"


def fingerprint(secret: bytes) -> str:
    """Identifies a plaintext or key without revealing it; the values of a run are random."""
    return hashlib.sha256(secret).hexdigest()[:16]


class Recorder:
    """Appends operations to a file; thread-safe. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._file: BinaryIO | None = None
        self.ops: list[Op] = []

    def __enter__(self) -> Recorder:
        self._file = self._path.open("ab")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._file is not None:
            self._file.close()

    def add(self, op: Op) -> None:
        """Writes the operation; on return it is in the file."""
        line = msgspec.json.encode(op) + b"\n"
        with self._lock:
            assert self._file is not None, "enter the recorder first"
            self._file.write(line)
            self._file.flush()
            self.ops.append(op)


def read(path: Path) -> list[Op]:
    """Reads the history in a file. Raises HistoryInvalid."""
    return parse(path.read_bytes())


def parse(data: bytes) -> list[Op]:
    """Parses a history. Ignores a last line left incomplete by a crash. Raises HistoryInvalid."""
    lines = data.split(b"\n")
    return [_op(line, number) for number, line in enumerate(lines[:-1], 1) if line.strip()]


def by_key(ops: list[Op]) -> Mapping[str, list[Op]]:
    """Groups operations by key, in order of their start."""
    found: dict[str, list[Op]] = {}
    for op in sorted(ops, key=lambda op: op.start):
        found.setdefault(op.key, []).append(op)
    return found


def by_process(ops: list[Op]) -> Iterator[tuple[str, list[Op]]]:
    """Groups operations by client, in order of their start."""
    found: dict[str, list[Op]] = {}
    for op in sorted(ops, key=lambda op: op.start):
        found.setdefault(op.process, []).append(op)
    yield from found.items()


def _op(line: bytes, number: int) -> Op:
    try:
        return msgspec.json.decode(line, type=Op)
    except UNREADABLE as error:
        raise HistoryInvalid(f"line {number} is not a valid operation: {error}") from None
