"""Keeps the files outside `data_dir` current, and explains what a node without a ledger waits for."""

import asyncio

import structlog
from msgspec.structs import replace

from qkms.sentences import Text
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica
from qkms_node.service.cluster.bootstrap_mark import explain_no_bootstrap, save_mark
from qkms_node.service.cluster.member_file import member_file, save_members, select_unlisted
from qkms_node.service.cluster.members import Members
from qkms_node.service.cluster.site_file import KnownSites, save_sites, site_file
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

PERIOD_S = 0.5


class Rejoining:
    """Updates the member file, the site file and the bootstrap mark from the ledger.

    Create it before the replica starts, because it decides whether that may bootstrap a cluster.
    `warning` is a text for the node's status; it is empty if nothing is wrong.
    """

    def __init__(
        self, config: Config, members: Members, store: LedgerStore, freshness: Freshness, replica: Replica
    ) -> None:
        self._replica = replica
        self._config = config
        self._members = members
        self._store = store
        self._freshness = freshness
        self._saved = members.remembered
        self._saved_sites = members.sites
        self._is_marked = False
        self._mark_problem = ""
        if problem := explain_no_bootstrap(config):
            replica.forbid_bootstrap()
        self._needs_mark = not (problem or config.cluster.joining)
        self._missing_data = "" if config.cluster.joining else problem
        self.warning = ""

    async def run(self) -> None:
        """Runs forever."""
        while True:
            warning = await self._step() or self._mark_problem
            if warning and warning != self.warning:
                log.warning("membership.rejoining", problem=warning)
            self.warning = warning
            await asyncio.sleep(PERIOD_S)

    async def _step(self) -> str:
        path = member_file(self._config)
        # A node that is catching up passes through old lists of members.
        current = self._freshness.within(self._freshness.bound_s)
        with self._store.view() as state:
            empty = not state.members
            unlisted = select_unlisted(self._config, self._members.of(state).values())
        if not empty and not self._is_marked:
            await self._save_mark()
        # The ledger is also empty while a node with a whole journal waits for its first leader.
        missing = self._missing_data if empty and not self._replica.status().may_vote else ""
        if empty and self._saved:
            return (
                f"this node has no data, and waits to rejoin {', '.join(member.id for member in self._saved)}. "
                "If it was removed, add it again (qkms cluster add). If the cluster is gone for good and this "
                f"node should bootstrap a new one, delete {path} and restart it"
            ) + (f". Besides, {missing}" if missing else "")
        if missing:
            return f"this node waits for a leader. {missing}"
        if current and unlisted != self._saved:
            try:
                await asyncio.to_thread(save_members, self._config, unlisted)
            except OSError as error:
                return Text(
                    f"{path} cannot be written ({error.strerror}), so this node may not find the cluster after a "
                    "rebuild",
                    "list all members in [[cluster.members]]",
                )
            self._saved = unlisted
        return await self._save_sites() if current and not empty else ""

    async def _save_mark(self) -> None:
        try:
            await asyncio.to_thread(save_mark, self._config)
        except OSError as error:
            problem = Text(
                f"{error.filename}: {error.strerror}",
                "if data_dir is ever empty at a start, this node may "
                "bootstrap a new cluster. Let it write beside data_dir, or set cluster.joining = true",
            )
            if not self._mark_problem:
                log.warning("membership.mark_not_saved", problem=problem)
            if self._needs_mark:
                self._mark_problem = problem
                return
        self._is_marked = True
        self._mark_problem = ""

    async def _save_sites(self) -> str:
        with self._store.view() as state:
            self._members.sites = sites = self._members.select_sites(state)
        if not _is_outdated(self._saved_sites, sites):
            return ""
        try:
            await asyncio.to_thread(save_sites, self._config, sites)
        except OSError as error:
            if self._config.raft.link_keys != "require_qkd":
                return ""
            return Text(
                f"{site_file(self._config)} cannot be written ({error.strerror}), so this node may require keys "
                "of the wrong peers after a rebuild",
                "keep the sites and links in [cluster] up to date",
            )
        self._saved_sites = sites
        return ""


def _is_outdated(saved: KnownSites | None, sites: KnownSites | None) -> bool:
    if saved is None or sites is None:
        return saved is not sites
    is_same = replace(saved, revision=sites.revision) == sites
    return not is_same or saved.revision > sites.revision  # that of an earlier cluster
