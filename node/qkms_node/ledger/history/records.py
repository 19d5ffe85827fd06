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
    """A new start of the ledger after a loss of changes.

    Attributes:
        history_id: The first revision of this history.
        base_revision: The last revision that survived. Changes after it may be lost.
        base_ms: A time at which `base_revision` was the current revision.
        first_version: The lowest number that a key version gets in this history.
    """

    history_id: int
    cause: HistoryCause
    start_ms: int
    base_revision: int
    base_ms: int
    first_version: int
