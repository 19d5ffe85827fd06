"""Writes one audit chain of a cluster into the file of an export."""

from datetime import datetime
from pathlib import Path

from qkms_client.cli.progress import Progress
from qkms_client.errors import HistoryCompacted
from qkms_client.sync.client import Client
from qkms_client.types.access import AuditChain

PAGE = 1_000
ATTEMPTS = 3
MAX_DAMAGE = 1_000


def export_chain(
    client: Client, path: Path, node: str | None, length: int, *, start: datetime | None, damage: list[str]
) -> int:
    """Writes the calls of `node`, or else the mutations, and returns their number. Raises QkmsError, OSError.

    `length`: the chain's expected end. It begins again if the node deletes records before they are read. The first
    damaged records are described in `damage`.
    """
    known = len(damage)
    for _ in range(ATTEMPTS - 1):
        try:
            return _write(client, path, node, length, start, damage)
        except HistoryCompacted:
            del damage[known:]
    return _write(client, path, node, length, start, damage)


def _write(
    client: Client, path: Path, node: str | None, length: int, start: datetime | None, damage: list[str]
) -> int:
    chain = AuditChain.CALLS if node else AuditChain.MUTATIONS
    after = 0
    count = 0
    progress = Progress()
    if start is not None:
        # Verification needs a first record that is no later than the signed head.
        earlier = client.query_audit(chain, node=node, end_time=start, newest_first=True, before=length + 1)
        after = next((record.number - 1 for record in earlier if not record.damage), 0)
    with path.open("wb") as file:
        for record in client.query_audit(chain, node=node, after=after, page_size=PAGE):
            file.write(record.line + b"\n")
            count += 1
            if record.damage and len(damage) < MAX_DAMAGE:
                damage.append(f"{path.name}, line {count}: {record.damage}")
            if not count % PAGE:
                progress.report(
                    f"{path.name}: exported {count:,} records, {max(0, length - record.number):,} remain"
                )
    return count
