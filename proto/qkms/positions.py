"""Positions in the ledger's sequence of commands, by which segments continue a backup.

Revisions cannot serve: remembered requests and the inventory of certificates change without one.
"""

from typing import NamedTuple

END_OF_ENTRY = 2**32 - 1
"""Stands for the number of an entry's last command, which a node does not learn from a snapshot."""
CHECK_BYTES = 16


class Position(NamedTuple):
    """The state after command `number`, from 1, of the log entry `index`. `check`: a hash of that state."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    number: int
    check: bytes

    def reaches(self, other: Position) -> bool:
        """Whether this state has every change up to `other`: it is not earlier, or nothing changed in between."""
        return self[:2] >= other[:2] or self.check == other.check
