"""Estimates the memory that a node needs to restore a ledger. The factors are from `scripts/bench_restore.py`.

At its peak, a restore holds the decoded records, and their encodings twice: in the Raft log, and as the parts that
the ledger collects. A comparison of histories holds two decoded ledgers, which was not measured.
"""

from itertools import islice

from qkms_node.ledger.state import State
from qkms_node.ledger.store.tables import encode

BASE_BYTES = 170 << 20
PER_ENCODED_BYTE = 3
PER_RECORD = 500
PER_SCHEDULED = 400
SAMPLE = 200
"""A table's order follows a hash of its keys, so its first records stand for all."""


def estimate_restore_bytes(state: State) -> int:
    """Returns the peak memory of the restoring node. Its cost does not grow with the ledger."""
    total = BASE_BYTES + PER_SCHEDULED * len(state.due)
    # Remembered requests are never decoded. They are not sampled, because one takes from 100 bytes to 500 KB.
    total += PER_ENCODED_BYTE * state.requests.size
    for name, table in state.tables():
        if table and name not in ("requests", "restore_parts"):
            sample = list(islice(table.values(), SAMPLE))
            total += len(table) * (PER_RECORD + PER_ENCODED_BYTE * len(encode(sample)) // len(sample))
    return total
