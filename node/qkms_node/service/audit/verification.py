"""Verifies both chains of a node in parts: first the mutations, then the calls.

The node keeps nothing between two parts. The caller holds the progress, and can mislead only itself with it.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, replace

from qkms.audit import MAX_NUMBER, AuditBroken, AuditPublicKey, Head, head_of
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.segments import files_after, find_oldest, first_of, lines_after
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.config.node import Config
from qkms_node.service.audit.anchoring import FOLDER, Anchorer, signed
from qkms_node.service.audit.reader import CALLS, Window
from qkms_node.service.audit.verifier import GENESIS, Verdict, describe_read_error, verify_calls, verify_mutations
from qkms_node.service.ledger.store import LedgerStore

MAX_PART = 50_000
STEP = 10_000
PART_S = 0.5
"""The time limit of one part. A busy node thus verifies fewer records, and the caller's attempt does not time
out."""


@dataclass(frozen=True)
class Progress:
    """How far a verification has come. The caller passes it back to continue.

    Attributes:
        after_mutation: The number of the mutation after which the verification begins.
        after_call: The number of the call after which the verification begins.
        verdicts: A verdict for each chain that has been begun.
        remaining: The number of records that are still to be verified.
    """

    after_mutation: int = 0
    after_call: int = 0
    verdicts: tuple[Verdict, ...] = ()
    remaining: int = 0

    @property
    def unfinished(self) -> Verdict | None:
        """The verdict of a chain whose rest is still to be verified."""
        return self.verdicts[-1] if self.verdicts and self.verdicts[-1].rest else None

    @property
    def is_done(self) -> bool:
        """Whether both verdicts are final."""
        return len(self.verdicts) > 1 and not self.unfinished

    @property
    def is_plausible(self) -> bool:
        """Whether this could be an unfinished progress that `advance` has returned."""
        numbers = [self.after_mutation, self.after_call]
        for each in self.verdicts:
            numbers += each.records, each.anchors, each.other_anchors, each.broken, each.first
            numbers.append((each.rest or GENESIS).length)
        has_order = [each.chain for each in self.verdicts] in ([MUTATIONS], [MUTATIONS, CALLS])
        return has_order and not self.is_done and all(0 <= number <= MAX_NUMBER // 2 for number in numbers)


def read_window(store: LedgerStore) -> Window:
    """Returns the mutations that the ledger still has."""
    with store.view() as state:
        base = Head(state.audit_length - len(state.audit), state.audit_base)
        return Window(base, list(state.audit), Head(state.audit_length, state.audit_head))


class Verification:
    """Reads files: call it in a thread."""

    def __init__(self, config: Config, store: LedgerStore, calls: CallLog, anchorer: Anchorer) -> None:
        self._cluster_id = config.cluster.id
        self._folder = config.node.data_dir / FOLDER
        self._store = store
        self._calls = calls
        self._anchorer = anchorer
        self.node_id = config.node.id

    def advance(self, progress: Progress, limit: int) -> Progress:
        """Verifies up to about `limit` more records."""
        end_s = time.monotonic() + PART_S
        while limit > 0 and not progress.is_done:
            begun = progress.unfinished
            done = progress.verdicts[:-1] if begun else progress.verdicts
            chain, after = (CALLS, progress.after_call) if done else (MUTATIONS, progress.after_mutation)
            start = begun.rest if begun else self._read_head(chain, after)
            part = self._verify_part(chain, start, min(limit, STEP))
            self._rebuild_summaries(part)
            limit = limit - part.records if time.monotonic() < end_s else 0
            if begun:
                part = replace(part, records=begun.records + part.records, first=begun.first)
            progress = replace(progress, verdicts=(*done, part))
        return replace(progress, remaining=self._count_remaining(progress))

    def _verify_part(self, chain: str, start: Head | None, limit: int) -> Verdict:
        """Verifies one part of a chain.

        If it finds damage and a file was archived or deleted meanwhile, it starts again, because the records of
        that file would count as missing.
        """
        while True:
            oldest = self._find_oldest(chain)
            if chain == CALLS:
                part = self._verify_calls(start, limit)
            else:
                part = verify_mutations(self._folder, read_window(self._store), start or GENESIS, limit)
            if not part.broken or oldest == self._find_oldest(chain):
                return part

    def _rebuild_summaries(self, part: Verdict) -> None:
        """Rebuilds the summaries of the files that `part` has verified.

        Queries trust the summaries, but no anchor protects them against changes.
        """
        last = part.broken or (part.rest.length if part.rest else MAX_NUMBER)
        with suppress(OSError):  # the verdict names the error
            files = files_after(self._folder, part.chain, part.first - 1)
            self._calls.summaries.rebuild(
                path for path, end in files if end < MAX_NUMBER and (end <= last or first_of(path) <= part.broken)
            )

    def _find_oldest(self, chain: str) -> int | None:
        try:
            return find_oldest(self._folder, chain)
        except OSError:  # the verdict names the error
            return None

    def _read_head(self, chain: str, number: int) -> Head | None:
        """Returns the head that record `number` claims, from which a verification can start.

        Returns None if there is no such record, or it cannot be read. The whole chain is then verified.
        """
        with suppress(OSError, AuditBroken):
            if chain == MUTATIONS:  # those in the ledger are few, and always verified
                number = min(number, read_window(self._store).base.length)
            line = next(lines_after(self._folder, chain, number - 1), None) if number else None
            if line is not None and (head := head_of(line.text)).length == number:
                return head
        return None

    def _count_remaining(self, progress: Progress) -> int:
        if progress.is_done:
            return 0
        rest = progress.verdicts[-1].rest
        if len(progress.verdicts) > 1 and rest:
            return max(0, self._calls.head.length - rest.length)
        with self._store.view() as state:
            mutations = state.audit_length - rest.length if rest else 0
        first = progress.after_call
        with suppress(OSError):  # the verdict names the error
            first = max(first, self._anchorer.read_start().length)
        return max(0, mutations) + max(0, self._calls.head.length - first)

    def _verify_calls(self, start: Head | None, limit: int) -> Verdict:
        try:
            oldest = self._anchorer.read_start()
            start = start if start is not None and start.length > oldest.length else oldest
            records, others = self._anchorer.find_anchors()
        except OSError as error:
            first = start.length + 1 if start else 1
            return Verdict(CALLS, 0, 0, first, describe_read_error(error), first)
        with self._store.view() as state:
            keys = {
                k.key_id: AuditPublicKey(k.ed25519_public, k.mldsa65_public) for k in state.audit_keys.values()
            }
        anchors = [signed(each) for each in records]
        verdict = verify_calls(self._folder, self._cluster_id, start, self._calls.head, keys, anchors, limit)
        return replace(verdict, other_anchors=others)
