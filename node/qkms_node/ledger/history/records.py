"""The record of a history."""

from enum import IntEnum

from qkms_node.ledger.records import Record


class HistoryCause(IntEnum):
    """What started a history; numbers are those of the protocol."""

    BACKUP_RESTORED = 1
    CONTINUED_ALONE = 2
    LOSS_ACCEPTED = 3
    HISTORY_KEPT = 4


class HistoryRecord(Record, frozen=True):
    """A new start of the ledger. Changes after `base_revision`, which was current at `base_ms`, may be lost.

    `history_id` is its first revision, and `first_version` the lowest number of a key version made since.
    """

    history_id: int
    cause: HistoryCause
    start_ms: int
    base_revision: int
    base_ms: int
    first_version: int
