"""Gives up log entries that only lost nodes or disks held, and starts a new history to record that loss.

`continue_alone` writes the start of the history into the stopped node's journal.

After `accept_loss` there is no leader yet, so a file in the data folder remembers the loss until the running node
has recorded it. The file holds a request id and two times that date the fork: since when the disk is new, and when
the loss was accepted. For the loss of a witness, it has no times.
"""

import hashlib
import os
import time
from collections.abc import Sequence
from pathlib import Path
from uuid import uuid4

import structlog
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from qkms.audit import fields_of
from qkms.fs import lookup
from qkms.fs.permissions import keep_owner
from qkms_node.config.node import Config
from qkms_node.consensus.journal import newcomer
from qkms_node.consensus.model.files import lock_data_dir, remove, store
from qkms_node.consensus.survivor import Survivor
from qkms_node.ledger import commands as c
from qkms_node.ledger.apply import apply
from qkms_node.ledger.history.doubtful import Doubtful, list_doubtful
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.members.cluster_version import (
    SUPPORTED,
)
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import State
from qkms_node.ledger.store.snapshot import restore
from qkms_node.pki.csr import node_uri
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.disasters.supersession_files import Mark, load_mark, save_mark
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

_MARK = "loss-accepted"
FOR_WITNESS = (
    "a witness cannot record the loss; unless another voter has accepted it too, run this beside one: "
    "qkms-node accept-loss --of-witness --yes"
)
_UNRECORDED = (
    "this witness has accepted a loss of data, but the cluster has not recorded it, so a new key version may get "
    "the number of a lost one"
)


def open_survivor(config: Config) -> Survivor:
    """Opens the journal of this stopped node. Raises the errors of Survivor."""
    initial_members = {member.id: member.raft_address for member in config.cluster.members}
    return Survivor(config.node.data_dir / "raft", config.cluster.id, config.node.id, initial_members)


def find_doubtful(survivor: Survivor) -> list[Doubtful]:
    """The versions whose numbers the lost majority may have given to other material."""
    return sorted(set(list_doubtful(map(c.decode_command, survivor.log.uncommitted))))


def compute_state(survivor: Survivor) -> State:
    """Returns the ledger from which this stopped node would continue. It takes about as long as a start."""
    state = restore(survivor.read_snapshot()) if survivor.snapshot_index else State()
    for time_ms, command in survivor.read_commands():
        apply(state, c.decode_command(command), time_ms)
    return state


def continue_alone(config: Config, survivor: Survivor) -> None:
    """Starts a history, promotes this node and removes the others. Raises NotASurvivor, DiskFault.

    It does not ask whether the others still work; `failover` does.
    """
    start = _start_history(config, HistoryCause.CONTINUED_ALONE, str(uuid4()))
    doubtful = tuple((each.key_id, each.number) for each in find_doubtful(survivor))

    def encode(others: Sequence[str]) -> list[bytes]:
        commands = (
            replace(start, doubtful=doubtful or UNSET),
            c.RaiseVersion(SUPPORTED),  # no older member is left
            c.PromoteMember(_make_request(config, str(uuid4())), config.node.id),
            *(c.RemoveMember(_make_request(config, str(uuid4())), other) for other in others),
        )
        return [c.encode_command(command) for command in commands]

    data_dir = config.node.data_dir
    survivor.continue_alone(encode)
    # This side may be one that was told to stop. Its new history is later than that claim.
    if (mark := load_mark(data_dir)) is not None:
        save_mark(data_dir, Mark(mark.claim, "kept"))


def accept_loss(data_dir: Path) -> bool:
    """Lets this stopped node vote; returns False if it already could. Raises DataDirInUse, DiskFault."""
    raft = data_dir / "raft"
    lock = lock_data_dir(raft)
    try:
        with keep_owner(raft):
            if newcomer.Newcomer(raft / "journal").active:
                new_ms = newcomer.find_new_since_ms(raft / "journal")
                now_ms = time.time_ns() // 1_000_000
                store(raft / _MARK, f"{uuid4()} {new_ms} {now_ms}".encode())
            return newcomer.accept_loss(raft / "journal")
    finally:
        os.close(lock)


def accept_loss_of_witness(data_dir: Path) -> None:
    """Has this node start the history that a witness may not; it may be running. Raises DiskFault."""
    with keep_owner(data_dir / "raft"):
        store(data_dir / "raft" / _MARK, str(uuid4()).encode())


class AcceptedLoss:
    """Starts a history if `accept-loss` or `keep-history` has run here."""

    def __init__(
        self, config: Config, ledger: LedgerStore, freshness: Freshness, proposer: Proposer, fence: Supersession
    ) -> None:
        self._fence = fence
        self._config = config
        self._ledger = ledger
        self._freshness = freshness
        self._proposer = proposer
        self._mark = config.node.data_dir / "raft" / _MARK
        self.reminder = ""
        """For the status of a witness that has accepted a loss, until another voter has started the history."""

    async def record(self) -> None:
        """Does nothing unless a loss is still to be recorded. Raises QkmsError."""
        if (mark := self._fence.mark) is not None and mark.effect == "kept":
            await self._overtake(mark.claim.history)
        if not lookup.exists(self._mark):
            self.reminder = ""
            return
        if not self.reminder:
            await self._freshness.ensure(LINEARIZABLE)
        request_id, *times = self._mark.read_text().split(" ")
        with self._ledger.view() as state:
            is_witness = self._config.node.id in get_declaration(state).witnesses
            last_start_ms = state.history.start_ms if state.history else 0
        if is_witness:
            new_ms = int(times[0]) if times else self._mark.stat().st_mtime * 1000
            if last_start_ms <= new_ms:
                if not self.reminder:
                    log.warning("history.not_started", advice=FOR_WITNESS)
                self.reminder = _UNRECORDED
                return
        else:
            start = _start_history(self._config, HistoryCause.LOSS_ACCEPTED, request_id)
            if times:
                start = replace(start, base=self._find_fork(*map(int, times)))
            await self._proposer.execute(start)
        remove(self._mark)

    def _find_fork(self, new_ms: int, accept_ms: int) -> tuple[int, int] | UnsetType:
        """Returns the revision and time of the last change before the cluster continued after the loss.

        Normally the cluster continued at `accept_ms`, when this node's operator accepted the loss. But if another
        node has accepted the same loss, it may have continued earlier, so `new_ms`, the time since which this disk
        is new, is used. Returns UNSET if the ledger has no audit record from before that time.
        """
        with self._ledger.view() as state:
            last = state.history
            is_same_loss = last is not None and last.cause is HistoryCause.LOSS_ACCEPTED and last.start_ms > new_ms
            before_ms = min(new_ms, accept_ms) if is_same_loss else accept_ms
            records = map(fields_of, reversed(state.audit))
            return next(((x["revision"], x["time_ms"]) for x in records if x["time_ms"] < before_ms), UNSET)

    async def _overtake(self, history: int) -> None:
        """Starts a history later than `history`, that of the other side, after the operator has kept this side.

        Clients have seen the revisions and version numbers of the other side, so this side must skip them.
        """

        def is_due() -> bool:
            with self._ledger.view() as state:
                is_witness = self._config.node.id in get_declaration(state).witnesses
                return state.history_id <= history and not is_witness

        if is_due():
            await self._freshness.ensure(LINEARIZABLE)
        if is_due():
            start = _start_history(self._config, HistoryCause.HISTORY_KEPT, str(uuid4()))
            await self._proposer.execute(replace(start, now_ms=max(start.now_ms, history // 1000 + 1)))


def _start_history(config: Config, cause: HistoryCause, request_id: str) -> c.StartHistory:
    return c.StartHistory(_make_request(config, request_id), config.node.id, cause, time.time_ns() // 1_000_000)


def _make_request(config: Config, request_id: str) -> c.Request:
    principal = node_uri(config.tls.trust_domain, config.node.id)
    return c.Request(request_id, hashlib.sha256(principal.encode()).digest(), principal)
