"""Writes audit records: one chain into the file of an export, or single ones as JSON."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from qkms.audit import fields_of
from qkms.plurals import count_of
from qkms_client.cli.printing.progress import Progress
from qkms_client.errors import HistoryCompacted
from qkms_client.flows.audit.backwards import position_of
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
        skipped: The first and last number of each range of records that no node had, without a report of damage.
        missing_first: The number of the record with which the file should begin, if the node has lost it.
    """

    count: int
    damage: list[str]
    skipped: list[tuple[int, int]]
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


def export_chain(
    client: Client, path: Path, chain: AuditChain, nodes: Sequence[str], length: int, start: datetime | None
) -> Exported:
    """Writes the calls of one node, or the mutations that any of `nodes` has. Raises QkmsError, OSError.

    `length`: the chain's expected end. It begins again if a node deletes records before they are read.
    """
    for _ in range(ATTEMPTS - 1):
        with suppress(HistoryCompacted):
            return _write(client, path, chain, nodes, length, start)
    return _write(client, path, chain, nodes, length, start)


def _write(
    client: Client, path: Path, chain: AuditChain, nodes: Sequence[str], length: int, start: datetime | None
) -> Exported:
    after = 0 if start is None else _count_earlier(client, chain, nodes, length, start)
    count = 0
    damage: list[str] = []
    skipped = []
    missing_first = 0
    progress = Progress()
    if len(nodes) == 1:
        records = client.query_audit(chain, node=nodes[0], after=after, page_size=PAGE)
    else:
        records = _join_copies(client, nodes, after, length)
    with path.open("wb") as file:
        for record in records:
            file.write(record.line + b"\n")
            count += 1
            position = position_of(record)
            if count == 1 and position < record.number:
                missing_first = position
            if position > after + 1 and not record.damage:
                skipped.append((after + 1, position - 1))
            after = max(after + 1, position)
            if record.damage and len(damage) < MAX_DAMAGE:
                damage.append(f"{path.name}, line {count}: {record.damage}")
            if not count % PAGE:
                progress.report(
                    f"{path.name}: exported {count_of(count, 'record', spec=',')}, "
                    f"{max(0, length - record.number):,} remain"
                )
    return Exported(count, damage, skipped, missing_first)


def _count_earlier(client: Client, chain: AuditChain, nodes: Sequence[str], length: int, start: datetime) -> int:
    """Returns how many records an export from `start` on leaves out.

    Records are not in the order of their times: a batch is written when it ends, after calls that began later. So
    the export begins just before the first record from `start` on, although earlier times may follow.
    """
    first = length + 1  # verification needs a record that is no later than the signed head
    for node in nodes:
        later = client.query_audit(chain, node=node, start_time=start, page_size=1)
        first = min(first, next((record.number for record in later if not record.damage), first))
    count = 0
    for node in nodes:
        earlier = client.query_audit(chain, node=node, newest_first=True, before=first)
        count = max(count, next((record.number - 1 for record in earlier if not record.damage), 0))
    return count


def _join_copies(client: Client, nodes: Sequence[str], after: int, length: int) -> Iterator[AuditRecord]:
    """Yields the mutations after record `after`, and continues at another node wherever a copy skips some.

    A node that was rebuilt lacks the old records, and one that was down for long lacks those in between.
    """
    while after < length:
        nexts = {node: position for node in nodes if (position := _find_next(client, node, after))}
        if not nexts:
            return
        node = min(nexts, key=nexts.__getitem__)
        begun = after = max(after, nexts[node] - 1)
        for record in client.query_audit(AuditChain.MUTATIONS, node=node, after=after, page_size=PAGE):
            if after > begun and position_of(record) > after + 1:
                break
            after = max(after + 1, position_of(record))
            yield record
        if after == begun:
            return


def _find_next(client: Client, node: str, after: int) -> int:
    """Returns the position of a node's first mutation after record `after`; 0 if it has none."""
    try:
        records = client.query_audit(AuditChain.MUTATIONS, node=node, after=after, page_size=1)
        return next(map(position_of, records), 0)
    except HistoryCompacted:
        if not after:
            raise
        return _find_next(client, node, 0)
