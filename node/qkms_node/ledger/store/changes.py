"""Notes which rows of the ledger have changed, for continuous backups (`backups.frames`)."""

from qkms.positions import Position

ROW_OVERHEAD_BYTES = 240
"""The memory that noting a row takes, besides its key and record."""


class Changes:
    """The rows that have changed since `start`, in the order of their last change.

    If the rows exceed `limit` bytes, they are all dropped, and nothing is noted until the next `begin`.

    Attributes:
        start: The ledger's position at `begin`. It is None while nothing is being noted.
        rows: Maps a table's name and an encoded key to the encoded record, which is empty for a deleted row.
        audit_length: The length of the audit log at `start`.
    """

    __slots__ = ("audit_length", "limit", "rows", "size", "start")

    def __init__(self) -> None:
        self.start: Position | None = None
        self.rows: dict[tuple[str, bytes], bytes] = {}
        self.audit_length = self.limit = self.size = 0

    def begin(self, start: Position, audit_length: int, limit: int) -> None:
        """Forgets the rows so far, and notes those that change from now on."""
        self.start = start
        self.audit_length = audit_length
        self.limit = limit
        self.rows = {}
        self.size = 0

    def note(self, table: str, key: bytes, record: bytes) -> None:
        """Notes the new record of a row."""
        if self.start is None:
            return
        old = self.rows.pop((table, key), None)
        self.rows[table, key] = record
        self.size += len(record) + (len(key) + ROW_OVERHEAD_BYTES if old is None else -len(old))
        if self.size > self.limit:
            self.start = None
            self.rows = {}
            self.size = 0
