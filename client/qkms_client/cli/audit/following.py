"""Prints the records of an audit chain as they arrive: `qkms audit query --follow`.

The cursor has the last printed record of each chain, and is saved after the output. Each poll reads that record
again. If the node has another one under its number, the chain is new, as after a rebuild, and is read from its
start.
"""

import errno
import hashlib
import json
import os
import sys
import threading
from contextlib import suppress
from dataclasses import asdict, astuple, dataclass, field
from itertools import islice, pairwise
from pathlib import Path

import click

from qkms import system
from qkms.cli.signals import set_on_signals
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.fs.bounded import read_file
from qkms_client.cli.audit.reading import format_json
from qkms_client.cli.printing.output import warn
from qkms_client.errors import HistoryCompacted, ProfileInvalid, Retryable
from qkms_client.flows.audit.backwards import position_of
from qkms_client.sync.client import Client
from qkms_client.types.access import AuditChain, AuditRecord

POLL_S = 2.0
PAGE = 1_000
TURN = 10_000
"""Records of one node, before the next has its turn."""


@dataclass(frozen=True)
class Position:
    """A printed record. `digest`: the SHA-256 of its line. `history`: of the ledger, for mutations."""

    number: int = 0
    digest: str = ""
    history: int = 0


@dataclass
class Cursor:
    """`positions`: by node for calls; mutations have one, under the empty name."""

    chain: str
    positions: dict[str, Position] = field(default_factory=dict)


def follow(client: Client, chain: AuditChain, node: str | None, file: Path | None) -> None:
    """Returns at SIGINT or SIGTERM. Raises click.UsageError, OSError, and QkmsError unless waiting may help."""
    follower = Follower(client, chain, node, file)
    stop = threading.Event()
    set_on_signals(stop)
    _end_torn_line()
    while not stop.wait(0 if follower.poll() else POLL_S):
        pass


def _sync_output() -> None:
    """Raises OSError if the records did not reach the disk, so that the cursor does not pass them."""
    try:
        system.sync(sys.stdout.fileno())
    except OSError as error:
        # Pipes, terminals and some file systems cannot be synchronized at all.
        if error.errno not in (None, errno.EINVAL, errno.ENOTSUP, errno.ENOSYS, errno.EROFS):
            raise


def _end_torn_line() -> None:
    """Ends a line that a killed run left in the output file, which would spoil the next record."""
    with suppress(OSError):
        output = system.find_path(1)
        if lookup.is_file(output):
            with output.open("rb") as file:
                file.seek(-1, os.SEEK_END)
                is_torn = file.read(1) != b"\n"
            sys.stdout.buffer.write(b"\n" * is_torn)


class Follower:
    """Follows one node, or all members."""

    def __init__(self, client: Client, chain: AuditChain, node: str | None, file: Path | None) -> None:
        self._client = client
        self._chain = chain
        self._node = node
        self._file = file
        self._cursor = _load(file, chain.name.lower())
        self._members: list[str] = []
        self._silent: set[str] = set()
        self._polls = 0
        self._save()  # fails before anything is printed

    def poll(self) -> bool:
        """Prints the next records. Returns True if more are waiting."""
        nodes = [self._node] if self._node else self._list_members()
        if self._chain is AuditChain.MUTATIONS:
            return self._poll_chain("", nodes)
        return any([self._poll_chain(node, [node]) for node in nodes])  # noqa: C419  # every node has its turn

    def _list_members(self) -> list[str]:
        if not self._members or not self._polls % 15:
            with suppress(Retryable):
                self._members = list(self._client.list_nodes())
        self._polls += 1
        return self._members or list(self._client.endpoints)

    def _poll_chain(self, name: str, nodes: list[str]) -> bool:
        """A node may lag, or have skipped mutations with a snapshot, so the others are asked too."""
        last = self._cursor.positions.get(name, Position())
        best = None
        for node in sorted(nodes, key=self._silent.__contains__):
            after, records = self._try_reading(node, last)
            if records:
                missing = position_of(records[0]) - after - 1
                if best is None or missing < best[0]:
                    best = missing, node, after, records
                if not missing:
                    break
        if best is None:
            return False
        missing, node, after, records = best
        if after < last.number:
            warn(f"{node} has begun another chain of {self._cursor.chain}; reading it from its start")
        if missing > 0 and after:
            warn(f"{self._cursor.chain} {after + 1} to {after + missing} are missing: {node} no longer has them")
        numbers = enumerate(pairwise(map(position_of, records)), 1)
        printed = records[: next((at for at, (one, other) in numbers if other > one + 1), None)]
        self._print(name, printed)
        return len(records) >= TURN - 1 or len(printed) < len(records)

    def _try_reading(self, node: str, last: Position) -> tuple[int, list[AuditRecord]]:
        try:
            read = self._read(node, last)
        except ProfileInvalid:
            if self._node:
                raise
            warn(f"{node} is no longer a member; its records that were not read yet are missing")
            self._members = [each for each in self._members if each != node]
            return last.number, []
        except Retryable as error:
            if node not in self._silent:
                warn(f"waiting for {node}: {error}")
            self._silent.add(node)
            return last.number, []
        self._silent.discard(node)
        return read

    def _read(self, node: str, last: Position) -> tuple[int, list[AuditRecord]]:
        """Returns the number of the record that the new ones should follow, and the new ones."""
        try:
            records = self._fetch(node, max(0, last.number - 1))
        except HistoryCompacted:
            records = self._fetch(node, 0)
        first = position_of(records[0]) if records else 0
        if first == last.number and first and (records[0].damage or _digest(records[0]) == last.digest):
            return last.number, records[1:]
        is_restored = self._chain is AuditChain.MUTATIONS and last.history != self._client.history
        if not last.number or (first > last.number and not is_restored):
            return last.number, records
        if not records and self._chain is AuditChain.MUTATIONS and not is_restored:
            return last.number, []  # the node lags
        if not records and not is_restored and self._client.audit_heads(node).calls.length >= last.number:
            return last.number, []  # somebody has deleted its open file, which this call has restored
        return 0, self._fetch(node, 0)

    def _fetch(self, node: str, after: int) -> list[AuditRecord]:
        """A deletion during a later page ends the turn. The timeout is short, because other nodes wait."""
        records: list[AuditRecord] = []
        timeout = self._client.profile.attempt_timeout_s
        found = self._client.query_audit(self._chain, node=node, after=after, page_size=PAGE, timeout=timeout)
        try:
            records += islice(found, TURN)
        except HistoryCompacted:
            if not records:
                raise
        return records

    def _print(self, name: str, records: list[AuditRecord]) -> None:
        sys.stdout.buffer.write(b"".join(format_json(record) + b"\n" for record in records))
        sys.stdout.buffer.flush()
        _sync_output()
        for record in records:
            if record.damage:
                warn(f"damaged audit: {name or self._cursor.chain}: {record.damage}")
        history = 0 if name else self._client.history
        self._cursor.positions[name] = Position(position_of(records[-1]), _digest(records[-1]), history)
        self._save()

    def _save(self) -> None:
        if self._file is not None:
            replace_durably(self._file, json.dumps(asdict(self._cursor)).encode() + b"\n")


def _load(file: Path | None, chain: str) -> Cursor:
    if file is None or not lookup.exists(file):
        return Cursor(chain)
    try:
        cursor = _parse(read_file(file))
    except ValueError, TypeError, AttributeError, RecursionError:
        raise click.UsageError(f"{file} is not a cursor; name another file") from None
    if cursor.chain != chain:
        raise click.UsageError(f"{file} is not a cursor of the {chain}; give each chain its own file")
    return cursor


def _parse(data: bytes) -> Cursor:
    saved = Cursor(**json.loads(data))
    positions = {name: Position(**fields) for name, fields in asdict(saved)["positions"].items()}
    for number, digest, history in map(astuple, positions.values()):
        if (type(number), type(digest), type(history)) != (int, str, int) or not 0 <= number < 2**63:
            raise ValueError
    return Cursor(saved.chain, positions)


def _digest(record: AuditRecord) -> str:
    return hashlib.sha256(record.line).hexdigest()
