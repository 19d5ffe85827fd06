"""Cuts the ledger's changed rows into frames, and merges frames into a backup's ledger.

A frame has the last value of each row that changed between two positions in the log. Merging it only overwrites
rows, and runs no rule. So a frame from position 10 to 20 brings a state at 10 to 20, and also a state at 15. That
is why the frames of different nodes may overlap.

Frames omit the events, and the keys for encryptors, which must not outlive their delivery.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgspec

from qkms.positions import CHECK_BYTES, Position
from qkms_node.ledger.state import DUE, OMITTED, Due, State
from qkms_node.ledger.store.queues import Queue
from qkms_node.ledger.store.snapshot import SCALARS, TABLES, SnapshotHeader, describe_state
from qkms_node.ledger.store.tables import Sum, encode, prefix_of
from qkms_qkd.unreadable import UNREADABLE

# The row of a scheduled action has the number of its copies.
_TYPES = {name: types for name, types in TABLES.items() if name != OMITTED} | {"due": (Due, int)}
_DECODERS = {name: tuple(map(msgspec.msgpack.Decoder, types)) for name, types in _TYPES.items()}

_Rows = dict[str, dict[Any, Any]]  # by table and key; None for a deleted row


class FrameRejected(Exception):
    """A frame that cannot be merged; the state has not changed."""


@dataclass(frozen=True)
class Frame:
    """The changes after the position `start`, up to and including `end`.

    `time_ms` is the ledger's time at `end`. No change in the frame is later than that.
    """

    start: Position
    end: Position
    time_ms: int
    content: bytes


class _Content(msgspec.Struct, frozen=True, array_like=True):
    """The decoded content of a frame.

    Attributes:
        header: The header of the state at the frame's end. Its sum leaves out the tables that frames omit.
        rows: The table, encoded key and encoded record of each changed row. A deleted row has an empty record.
        audit: The newest audit records, which were added during the frame.
    """

    header: SnapshotHeader
    rows: list[tuple[str, bytes, bytes]]
    audit: list[bytes]


def read_position(state: State) -> Position:
    """Returns the position of a state."""
    check = hashlib.sha256(state.total.to_bytes_without_omitted() + state.audit_head).digest()[:CHECK_BYTES]
    return Position(state.index, state.command_number, check)


def begin_frame(state: State, limit: int) -> None:
    """Starts to collect changed rows for the next frame. If they exceed `limit` bytes, that frame is dropped."""
    state.changes.begin(read_position(state), state.audit_length, limit)


def cut_frame(state: State) -> Frame | None:
    """Returns a frame with the changes since the last one, and begins the next frame.

    Returns None if nothing has changed. It also returns None if the changes exceeded the limit and were dropped,
    which leaves a gap before the next frame.
    """
    changes = state.changes
    frame = None
    if changes.start is not None:
        if not changes.rows and changes.audit_length == state.audit_length:
            return None
        header = describe_state(state) | {"sum": state.total.to_bytes_without_omitted()}
        rows = [(table, key, record) for (table, key), record in changes.rows.items()]
        audit = list(islice(reversed(state.audit), state.audit_length - changes.audit_length))[::-1]
        frame = Frame(changes.start, read_position(state), state.time_ms, encode((header, rows, audit)))
    begin_frame(state, changes.limit)
    return frame


def drop_omitted(state: State) -> None:
    """Empties the tables that frames do not keep up to date."""
    state.sae_keys.become({})
    state.forget_events()


@dataclass(frozen=True)
class OpenedFrame:
    """A frame that continues a state.

    Attributes:
        rows: By table and key, the last value of each changed row; None if it was deleted.
        audit: The audit records that the state lacks.
    """

    end: Position
    header: SnapshotHeader
    rows: _Rows
    audit: list[bytes]


def open_frame(state: State, frame: Frame) -> OpenedFrame:
    """Decodes a frame for a state that has reached its start, but not its end. Raises FrameRejected."""
    position = read_position(state)
    if not position.reaches(frame.start) or position[:2] >= frame.end[:2]:
        raise FrameRejected("it does not continue the changes before it")
    content, rows = _decode(frame.content)
    header = content.header
    new_lines = header.audit_length - state.audit_length
    if _predict_sum(state, rows) != header.sum or not 0 <= min(new_lines, header.audit_lines) <= len(
        content.audit
    ):
        raise FrameRejected("it belongs to another branch of the ledger")
    return OpenedFrame(frame.end, header, rows, content.audit[max(0, len(content.audit) - new_lines) :])


def merge_frame(state: State, frame: Frame | OpenedFrame) -> None:
    """Moves a state to the end of a frame that continues it. Raises FrameRejected."""
    frame = frame if isinstance(frame, OpenedFrame) else open_frame(state, frame)
    header = frame.header
    for name, records in frame.rows.items():
        _merge_rows(state, name, records)
    state.audit.extend(frame.audit)
    while len(state.audit) > header.audit_lines:
        state.audit.popleft()
    for name in (*SCALARS, "time_ms"):
        setattr(state, name, getattr(header, name))
    state.index, state.command_number = frame.end[:2]


def _decode(encoded: bytes) -> tuple[_Content, _Rows]:
    rows: _Rows = {}
    try:
        content = msgspec.msgpack.decode(encoded, type=_Content)
        for name, key, record in content.rows:
            keys, records = _DECODERS[name]
            rows.setdefault(name, {})[keys.decode(key)] = records.decode(record) if record else None
    except (KeyError, *UNREADABLE):
        raise FrameRejected("this release cannot read it") from None
    return content, rows


def _predict_sum(state: State, rows: _Rows) -> bytes:
    total = Sum(state.total.to_bytes_without_omitted())
    for name, records in rows.items():
        for key, record in records.items():
            if name == "due":
                total.add(DUE, key, times=(record or 0) - state.due.count(key))
                continue
            for each, times in ((getattr(state, name).get(key), -1), (record, 1)):
                if each is not None:
                    total.add(prefix_of(name), (key, each), times)
    return total.to_bytes()


def _merge_rows(state: State, name: str, records: dict[Any, Any]) -> None:
    if name == "due":
        for due, count in records.items():
            state.set_due_count(due, count or 0)
        return
    table = getattr(state, name)
    if isinstance(table, Queue):
        for _ in list(_list_dropped(table, records)):
            table.drop_oldest()
    for key, record in records.items():
        if record is not None:
            table[key] = record
        elif key in table:
            del table[key]


def _list_dropped(queue: Queue[Any, Any], records: dict[Any, Any]) -> Iterator[Any]:
    """Yields the keys at the front of a queue that were dropped during the frame.

    The frame shows a dropped row as deleted, or with a different record. A queue's rows never change, so a
    different record means that the row was dropped, and its key was added again at the end.
    """
    for key in queue:
        if key not in records or records[key] == queue[key]:
            return
        yield key
