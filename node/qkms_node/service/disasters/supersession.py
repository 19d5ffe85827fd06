"""Stops the nodes of a cluster that has been replaced, as soon as they reach its successor.

Suppose that nodes 1 and 2 lose power, and the operator lets node 3 continue alone and revokes a certificate there.
When nodes 1 and 2 return, they are a majority of the old cluster. Nothing in their ledger says that they were
replaced, so they would serve the revoked caller.

But they keep dialing node 3. It answers with a claim, which says that it has started a later history. A node that
believes a claim stores it in a file, the mark, and from then on neither votes nor serves keys. It gives the same
claim to its own peers. Its data stays intact, and `qkms-node keep-history` overrules the claim. A restored cluster
stops its predecessor in the same way.

A false claim would stop the cluster. So a node believes only a member that may hold a root, which could do worse
anyway.
"""

import asyncio
import time
from collections.abc import Sequence
from datetime import UTC, datetime

import structlog

from qkms.findings import Report
from qkms.fs import lookup
from qkms.sentences import Text
from qkms_node.config.node import Config
from qkms_node.consensus.model.fence import Fence, LoggedCommand, Visit
from qkms_node.consensus.model.files import DiskFault
from qkms_node.consensus.model.messages import SUPERSEDED_SINCE, Claim
from qkms_node.errors import QkmsError
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import State
from qkms_node.service.disasters.supersession_files import Mark, load_mark, locate_rehearsal_mark, save_mark
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

RECENT_S = 30.0
"""How long the status names a node of another history after its last call or answer."""
RETRY_AFTER_S = 2.0
_MAX_CALLERS = 64
_REPLACING = (HistoryCause.CONTINUED_ALONE, HistoryCause.BACKUP_RESTORED)


class Supersession(Fence):
    """Makes and hears claims for one node. The engine's thread calls the methods of `Fence`, and the event loop
    the others.

    Attributes:
        mark: The latest claim that this node has heard, with its effect on this node.
        claim: The claim that has stopped this node, or None while it runs.

    Raises:
        ConfigError: The file of the mark cannot be read.
    """

    def __init__(self, config: Config, store: LedgerStore) -> None:
        self._node_id = config.node.id
        self._data_dir = config.node.data_dir
        self._store = store
        self._start_ms = time.time_ns() // 1_000_000
        self._unapplied_commands: Sequence[LoggedCommand] = ()
        self._callers: dict[str, tuple[float, int]] = {}  # the time of the last call, and the caller's version
        self._heard_s = float("-inf")
        self._set_mark(load_mark(self._data_dir))

    def _set_mark(self, mark: Mark | None) -> None:
        self.mark = mark
        self.claim = mark.claim if mark and mark.effect == "stopped" else None
        if self.claim is not None:
            log.error("history.superseded", history=self.claim.history, advice=self._explain_stop(self.claim))

    def answer(self, visit: Visit) -> Claim | None:
        """Returns the claim with which to stop a peer that has connected, or None.

        A stopped node passes its claim to everybody. A successor makes its claim only to nodes that are no longer
        members or whose certificates are revoked. A rehearsal makes none.
        """
        if self.claim is not None or (visit.is_admitted and not visit.is_revoked):
            # An old node may have been replaced under its id. If it still runs as well, it soon calls again.
            self._callers = {peer: call for peer, call in self._callers.items() if peer != visit.peer}
            return self.claim
        with self._store.view() as state:
            claim = _make_claim(state, self._node_id)
            if claim is None or (visit.peer in state.members and not visit.is_revoked):
                return None
        recent = self._list_callers()
        if len(recent) < _MAX_CALLERS:
            self._callers = {**recent, visit.peer: (time.monotonic(), visit.version)}
        try:
            return None if lookup.exists(locate_rehearsal_mark(self._data_dir)) else claim
        except OSError:  # this may be a rehearsal, which must stop nobody
            return None

    def hear(self, peer: str, claim: Claim, *, has_quorum: bool) -> None:
        """Stops this node, if the peer is credible and the claim is newer than this history and any overruled
        claim.

        A restore does not stop a node that has its quorum and was already running before it, because that was
        probably a trial restore.
        """
        with self._store.view() as state:
            if not _may_hold_a_root(state, peer):
                return
            is_newer = claim.history > max(state.history_id, self.mark.claim.history if self.mark else 0)
        if peer == claim.survivor:
            self._heard_s = time.monotonic()
        if not is_newer or self.claim is not None:
            return
        # A working quorum is replaced only on request, and a restore has no way to make that request.
        has_outlived = claim.is_restore and has_quorum and self._start_ms < claim.start_ms
        mark = Mark(claim, "outlived" if has_outlived else "stopped")
        try:
            save_mark(self._data_dir, mark)
        except DiskFault as error:  # after a restart, it has to hear the claim again
            log.error("history.mark_not_saved", problem=str(error))
        self._set_mark(mark)

    def keep_tail(self, commands: Sequence[LoggedCommand]) -> None:
        """Keeps the commands that this stopped node has in its log but has not applied, for `complete_ledger`."""
        self._unapplied_commands = commands

    def follow_mark(self) -> None:
        """Lets a stopped node go on once the operator has run `keep-history`. Raises ConfigError."""
        if self.claim is not None and load_mark(self._data_dir) == (mark := Mark(self.claim, "kept")):
            log.warning("history.kept", instead_of=mark.claim.history)
            self._set_mark(mark)

    def require_current(self, advice: str = "ask a node of that history") -> None:
        """Raises QkmsError if this node has been stopped.

        Its code is ROOT_NOT_READY, because clients of every release then try another node.
        """
        if (claim := self.claim) is not None:
            problem = f"node {self._node_id} serves no more: {describe_claim(claim)}; {advice}"
            raise QkmsError("ROOT_NOT_READY", problem, RETRY_AFTER_S, superseded_by=str(claim.history))

    async def complete_ledger(self) -> LedgerStore:
        """Returns a copy of the ledger with the whole log applied, for a backup of a stopped node.

        The last entries before a power loss may have been acknowledged to clients, but no leader will ever tell
        this node that they were committed. They may hold keys that are in use.
        """
        copy = LedgerStore(asyncio.get_running_loop())
        rows = self._store.snapshot()
        tail = self._unapplied_commands

        def build() -> None:
            copy.restore(rows)()
            for each in tail:
                copy.apply(*each)

        await asyncio.to_thread(build)
        return copy

    def list_warnings(self) -> list[Report]:
        """Reports that this node has been stopped, or that it has recently heard from nodes of another history."""
        if self.claim is not None:
            return [Report("superseded", self._explain_stop(self.claim), f"history {self.claim.history}")]
        found = [
            Report("second-cluster", self._explain_caller(peer, version), peer)
            for peer, (_, version) in sorted(self._list_callers().items())
        ]
        if self.mark is not None and time.monotonic() - self._heard_s < RECENT_S:
            claim = self.mark.claim
            problem = f"runs a second cluster at a member's address, since {describe_claim(claim)}"
            found.append(Report("second-cluster", f"{claim.survivor} {problem}", claim.survivor))
        return found

    def _list_callers(self) -> dict[str, tuple[float, int]]:
        return {peer: call for peer, call in self._callers.items() if time.monotonic() - call[0] < RECENT_S}

    def _explain_caller(self, peer: str, version: int) -> str:
        problem = f"{peer} was given up or removed, but still runs"
        if lookup.is_visible(rehearsal := locate_rehearsal_mark(self._data_dir)):
            return Text(
                problem,
                "this node continued alone in a copy of its data folder, so it does not tell the old nodes "
                "to stop",
                f"if it is to replace them, delete {rehearsal}",
            )
        if version < SUPERSEDED_SINCE:
            return f"{problem}, with a release before 0.5.0, which does not stop serving by itself"
        return f"{problem}, and was told to stop serving"

    def _explain_stop(self, claim: Claim) -> str:
        return (
            f"this node neither votes nor serves keys, because {describe_claim(claim)}. Its data is intact. To "
            "save the keys that only this side has, run `qkms backup save FILE --node ID --allow-superseded`. "
            "Without a recovery key, add --passphrase and run it on this node's machine. Only if the recovery "
            "was a mistake, go on with this side by running `qkms-node keep-history`"
        )


def describe_claim(claim: Claim) -> str:
    """Says how and when the other history began."""
    cause = "a backup was restored" if claim.is_restore else f"{claim.survivor} continued alone"
    start = datetime.fromtimestamp(claim.start_ms // 1000, UTC)
    return f"{cause} at {start:%Y-%m-%d %H:%M:%S} UTC, as history {claim.history}"


def _make_claim(state: State, node_id: str) -> Claim | None:
    """Returns the claim of this cluster's latest `continue-alone` or restore, or None if it has had neither."""
    replacing = [each for each in state.histories.values() if each.cause in _REPLACING]
    if (newest := max(replacing, key=lambda each: each.history_id, default=None)) is None:
        return None
    return Claim(newest.history_id, newest.start_ms, newest.cause is HistoryCause.BACKUP_RESTORED, node_id)


def _may_hold_a_root(state: State, peer: str) -> bool:
    """Whether a member has registered the keys with which it receives roots.

    Its confirmation of a root is not required. That is only its own word, and this side may never have heard it.
    """
    return peer in state.members and peer in state.nodes and peer not in get_declaration(state).witnesses
