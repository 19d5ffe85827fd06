"""Forms the leader's log entries: waiting proposals become one entry with a timestamp.

While enough entries are uncommitted, proposals accumulate, so that the next entry and its fdatasync carry more
of them.
"""

from qkms_node.consensus.model.entries import decode_batch, encode_batch
from qkms_node.consensus.raft.clocks import Clocks
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.proposals import Proposals

SLOW_FACTOR = 8
"""While a voter is slow, this many times more entries may be uncommitted.

That voter syncs all that has arrived at once, so holding proposals back would only make them miss a sync.
"""


class Batcher:
    """`clocks` supplies the timestamps of the entries."""

    def __init__(self, core: Core, proposals: Proposals, clocks: Clocks) -> None:
        self._core = core
        self._proposals = proposals
        self._clocks = clocks

    def begin(self, applied_time_ms: int) -> None:
        """Called when this node becomes leader: timestamps continue from the latest in the log.

        If all entries are applied, they continue from `applied_time_ms`.
        """
        core = self._core
        for index in range(core.last_index, core.applied_index, -1):
            batch = decode_batch(core.journal[index - core.base_index])
            if batch is not None:
                self._clocks.begin(batch[0])
                return
        self._clocks.begin(applied_time_ms)

    def step(self, *, is_slow: bool) -> None:
        """Appends entries while proposals wait and the number of uncommitted entries allows it."""
        core = self._core
        limits = self._core.limits
        in_flight = limits.entries_in_flight * (SLOW_FACTOR if is_slow else 1)
        while core.last_index - core.commit_index < in_flight:
            groups = self._proposals.take_groups(limits.entry_bytes)
            if not groups:
                return
            commands = [command for group in groups for command in group.commands]
            index = core.last_index + 1
            core.append([(encode_batch(self._clocks.stamp(), commands), index, core.term)])
            self._proposals.entered(index, core.term, groups)
