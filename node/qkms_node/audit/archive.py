"""Moves closed audit files of a node into an archive, and records where the remaining chain of calls begins.

The record has the head of the last archived call. Verification continues from there, and compares it with the
anchors in the ledger. The mutations need no such record: their files may begin anywhere, because a node that
received a snapshot has none of the earlier ones.
"""

import errno
import gzip
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import msgspec

from qkms.audit import MAX_NUMBER, Head, follow, head_of
from qkms.fs.atomic import remove_durably, replace_durably
from qkms_node.audit.chain_files import segments
from qkms_qkd.unreadable import UNREADABLE

RECORD = "archived.json"
SUFFIX = ".gz"


class _Archived(msgspec.Struct, frozen=True):
    """The last archived call: its number, and the chain's head after it in hexadecimal."""

    length: Annotated[int, msgspec.Meta(ge=1, le=MAX_NUMBER)]
    head: str


def chain_start(folder: Path, genesis: Head) -> Head:
    """The head from which the node's own files continue the chain of calls.

    Without a readable record it is `genesis`; verification then reports the archived calls as missing.
    """
    try:
        found = msgspec.json.decode((folder / RECORD).read_bytes(), type=_Archived)
        return Head(found.length, bytes.fromhex(found.head))
    except (OSError, ValueError, *UNREADABLE):
        return genesis


def archive(folder: Path, stem: str, target: Path, before_s: float, start: Head | None) -> Iterator[Path]:
    """Moves the closed files of a chain that were last written before `before_s` (Unix time); yields each copy.

    `start`: the head before the first file; None for the mutations. A copy keeps the file's time. A crash leaves a
    file in both places at most, and the next call completes the move. A copy is never overwritten by others.
    Raises AuditBroken, which leaves the damaged file, and OSError.
    """
    for path in segments(folder, stem)[:-1]:
        written = path.stat()
        if written.st_mtime >= before_s:
            return
        if not written.st_size:  # the first file of a node that received a snapshot before any record
            remove_durably(path)
            continue
        data = path.read_bytes()
        head = _end(data.splitlines(), start)
        copy, compressed = target / (path.name + SUFFIX), gzip.compress(data, mtime=0)
        if not copy.exists():
            replace_durably(copy, compressed)
            os.utime(copy, ns=(written.st_atime_ns, written.st_mtime_ns))
        elif copy.read_bytes() != compressed:
            # Chains that start anew use the same file names.
            raise FileExistsError(errno.EEXIST, "holds other records; use another archive", str(copy))
        if start is not None and head.length > start.length:
            replace_durably(folder / RECORD, msgspec.json.encode(_Archived(head.length, head.digest.hex())))
            start = head
        remove_durably(path)
        yield copy


def delete_archived(target: Path, stem: str, before_s: float) -> Iterator[Path]:
    """Deletes archived files of a chain that were last written before `before_s` (Unix time); yields each.

    Begins with the oldest and stops at the first newer one, so the rest has no gap and can still be verified.
    Raises OSError.
    """
    for copy in sorted(target.glob(f"{stem}-*.jsonl{SUFFIX}")):
        if copy.stat().st_mtime >= before_s:
            return
        remove_durably(copy)
        yield copy


def _end(lines: list[bytes], start: Head | None) -> Head:
    """The head after a file, which follows `start` unless it was archived before. Raises AuditBroken."""
    head = head_of(lines[0])
    if start is not None and head.length > start.length:
        follow(start, lines[0])
    for line in lines[1:]:
        head = follow(head, line)
    return head
