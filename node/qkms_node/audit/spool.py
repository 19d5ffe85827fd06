"""Writes mutation records to this node's disk before they leave the ledger's window.

`follow` is called after every applied command, in order, under the ledger's lock. Records are written in batches
much smaller than the window, with one fsync each; an incomplete batch exists only in the ledger. A node that
received a snapshot from far ahead has a gap in its files; the files of its peers contain the missing records.

The files may be of another history, as when the journal was replaced and the audit folder stayed. The spool then
reports that, and adds nothing to them.
"""

from itertools import islice
from pathlib import Path

import structlog

from qkms.audit import MUTATIONS_GENESIS, AuditBroken, Head, follow, head_of, number_of
from qkms_node.audit.archive import adopt_expired
from qkms_node.audit.chain_files import ChainFiles
from qkms_node.ledger.state import State

log = structlog.get_logger(__name__)

STEM = "mutations"
BATCH = 1_000


class Spool:
    """Copies the chain of mutations to disk."""

    def __init__(self, folder: Path, rotate_bytes: int, batch: int = BATCH) -> None:
        self.files = ChainFiles(folder, STEM, Head(0, MUTATIONS_GENESIS), rotate_bytes)
        self._batch = batch
        self._checked_s = 0
        self._is_foreign = False
        self.folder = folder
        """The folder with the files of both chains."""
        self.failure = ""
        """Why records cannot be written; empty if they can."""

    def start(self) -> None:
        """Opens the files and clears an earlier failure. Must not run concurrently with `follow`.

        Files of another history stay closed until the node restarts.
        """
        if self._is_foreign:
            return
        try:
            self.files.open()
            adopt_expired(self.folder, STEM)
        except OSError as error:
            self._fail(f"{error.strerror or error}")
        except AuditBroken as broken:
            self._fail(f"{broken}; move the audit folder aside to start new files, and keep it")
        else:
            self.failure = ""

    def follow(self, state: State) -> None:
        """Writes the missing records if they fill a batch. Never raises; after a failure, call `start`."""
        waiting = state.audit_length - self.files.head.length
        if not self.files.is_open or waiting <= 0 or (waiting < self._batch and not self._must_repair(state)):
            return
        self.compare(state)
        if self._is_foreign:
            return
        missing = min(waiting, len(state.audit))
        lines = list(islice(state.audit, len(state.audit) - missing, None))
        if number_of(lines[0]) != self.files.head.length + 1:
            log.warning("audit.gap", first=self.files.head.length + 1, last=number_of(lines[0]) - 1)
        try:
            self.files.write(lines, head_of(lines[-1]))
        except OSError as error:
            self._fail(f"{error.strerror or error}")

    def compare(self, state: State) -> None:
        """Fails unless the ledger continues the files. Must not run concurrently with `follow`.

        The ledger must have caught up, because the files are also ahead of one that still replays its journal.
        """
        if self.files.is_open and not _continues(state, self.files.head):
            self._is_foreign = True
            self.files.close()
            self._fail(
                f"the files of mutations end with record {self.files.head.length}, and the ledger's "
                f"{state.audit_length} records do not continue them: they are of another history or cluster, or "
                "were altered; stop the node, move the files mutations-* out of its audit folder, and keep them"
            )

    def close(self) -> None:
        """Closes the file."""
        self.files.close()

    def _must_repair(self, state: State) -> bool:
        """Returns whether the open file was moved, replaced or truncated, so that a write has to repair it now.

        It checks at most once a second, because the ledger is locked meanwhile.
        """
        second = self._checked_s
        self._checked_s = state.time_ms // 1000
        return second != self._checked_s and bool(state.audit) and self.files.is_disturbed()

    def _fail(self, why: str) -> None:
        if why != self.failure:
            log.error("audit.spool_failed", reason=why)
        self.failure = why


def _continues(state: State, head: Head) -> bool:
    """Whether the ledger's chain passes through `head`. A head before its window is a gap, and is accepted."""
    waiting = state.audit_length - head.length
    if waiting <= 0:
        return head == Head(state.audit_length, state.audit_head)
    if waiting <= len(state.audit):
        try:
            follow(head, state.audit[-waiting])
        except AuditBroken:
            return False
    return True
