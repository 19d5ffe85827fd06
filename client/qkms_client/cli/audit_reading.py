"""Writes audit records: one chain into the file of an export, or single ones as JSON."""

import json
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from qkms.audit import fields_of
from qkms_client.cli.progress import Progress
from qkms_client.errors import HistoryCompacted
from qkms_client.flows.audit_backwards import position_of
from qkms_client.sync.client import Client
from qkms_client.types.access import AuditChain, AuditRecord

PAGE = 1_000
ATTEMPTS = 3
MAX_DAMAGE = 1_000


@dataclass(frozen=True)
class Exported:
    """What was written into one file.

    Attributes:
        count: The number of records.
        damage: Descriptions of the first damaged records.
        missing_first: The number of the record with which the file should begin, if the node has lost it.
    """

    count: int
    damage: list[str]
    missing_first: int


def format_json(record: AuditRecord) -> bytes:
    """Returns a record's line, or an object that describes it if damage has left no JSON object in ASCII."""
    if not record.damage:
        return record.line
    with suppress(ValueError):
        fields_of(record.line)
        if record.line.isascii():
            return record.line
    return json.dumps({"damage": record.damage, "line": record.line.decode("ascii", "replace")}).encode()


def export_chain(client: Client, path: Path, node: str | None, length: int, start: datetime | None) -> Exported:
    """Writes the calls of `node`, or else the mutations. Raises QkmsError, OSError.

    `length`: the chain's expected end. It begins again if the node deletes records before they are read.
    """
    for _ in range(ATTEMPTS - 1):
        with suppress(HistoryCompacted):
            return _write(client, path, node, length, start)
    return _write(client, path, node, length, start)


def _write(client: Client, path: Path, node: str | None, length: int, start: datetime | None) -> Exported:
    chain = AuditChain.CALLS if node else AuditChain.MUTATIONS
    after = 0
    count = 0
    damage: list[str] = []
    missing_first = 0
    progress = Progress()
    if start is not None:
        # Verification needs a first record that is no later than the signed head.
        earlier = client.query_audit(chain, node=node, end_time=start, newest_first=True, before=length + 1)
        after = next((record.number - 1 for record in earlier if not record.damage), 0)
    with path.open("wb") as file:
        for record in client.query_audit(chain, node=node, after=after, page_size=PAGE):
            file.write(record.line + b"\n")
            count += 1
            if count == 1 and position_of(record) < record.number:
                missing_first = position_of(record)
            if record.damage and len(damage) < MAX_DAMAGE:
                damage.append(f"{path.name}, line {count}: {record.damage}")
            if not count % PAGE:
                progress.report(
                    f"{path.name}: exported {count:,} records, {max(0, length - record.number):,} remain"
                )
    return Exported(count, damage, missing_first)
