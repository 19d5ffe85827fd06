"""Reads where the files of a backup folder end, so that `qkms.branches` can tell whose they are.

Backups and segments have their marks in the header. A copy of the audit log has no header, so its name has the
newest mark: `CLUSTER@HISTORY@RECOVERY_SET@NODE@NUMBER.ID@FIRST-LAST.jsonl`. Files from before 0.6.0 have none.
"""

import re
from collections.abc import Sequence
from os import SEEK_END
from pathlib import Path

from qkms.audit import fields_of
from qkms.backups.segment_files import Segment
from qkms.branches import ID_BYTES, Mark, Place
from qkms.fs import lookup
from qkms.v1 import cluster_pb2 as pb

_LABEL = re.compile(rf"(?:[^@]*@){{4}}([0-9]+)\.([0-9a-f]{{{2 * ID_BYTES}}})@")
_TAIL_BYTES = 16 * 1024


def encode_marks(marks: Sequence[Mark]) -> list[pb.BranchMark]:
    """Converts marks for a header."""
    return [pb.BranchMark(**mark._asdict()) for mark in marks]


def decode_marks(header: pb.BackupHeader) -> tuple[Mark, ...]:
    """Returns the marks of a backup or segment."""
    return tuple(Mark(*(getattr(mark, name) for name in Mark._fields)) for mark in header.marks)


def place_backup(header: pb.BackupHeader) -> Place:
    """Returns the state that a backup has."""
    return Place(decode_marks(header), header.position.index, header.revision)


def place_segment(segment: Segment) -> Place:
    """Returns the state after the last frame of a file."""
    last = segment.last
    return Place(decode_marks(segment.header), last.end.index, last.revision, last.time_ms)


def label_audit_copy(marks: Sequence[Mark]) -> str:
    """Returns what follows the node's id in the name of an audit file."""
    return f"@{marks[-1].number}.{marks[-1].id.hex()}" if marks else ""


def has_audit_copies(folder: Path) -> bool:
    """Whether nodes have copied their audit log into this folder. Raises OSError."""
    return any("@" in name and name.endswith(".jsonl") for name in lookup.scan_names(folder))


def place_audit_copy(path: Path) -> Place:
    """Returns the state after the last record of an audit file. Raises OSError."""
    label = _LABEL.match(path.name)
    marks = (Mark(int(label[1]), bytes.fromhex(label[2])),) if label else ()
    return Place(marks, 0, *read_last_record(path, "revision", "time_ms"))


def read_last_record(path: Path, *fields: str) -> list[int]:
    """Returns numbers from the last complete record of an audit file; zeros if it is damaged. Raises OSError."""
    line = read_last_line(path)
    try:
        record = fields_of(line)
        return [int(record[field]) for field in fields]
    except ValueError, KeyError, TypeError, OverflowError, RecursionError:
        return [0] * len(fields)


def read_last_line(path: Path) -> bytes:
    """Returns the last complete line of an audit file, or the end of a very long one. Raises OSError."""
    with path.open("rb") as file:
        file.seek(max(0, file.seek(0, SEEK_END) - _TAIL_BYTES))
        return file.read().rpartition(b"\n")[0].rpartition(b"\n")[2]
