"""Keeps the member file current, and explains what a node without a ledger waits for."""

import asyncio

import structlog

from qkms_node.config.node import Config
from qkms_node.service.cluster.member_file import member_file, save_members, select_unlisted
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

PERIOD_S = 0.5


class Rejoining:
    """`warning`: for the node's status; empty if there is none."""

    def __init__(self, config: Config, members: Members, store: LedgerStore, freshness: Freshness) -> None:
        self._config = config
        self._members = members
        self._store = store
        self._freshness = freshness
        self._saved = members.remembered
        self.warning = ""

    async def run(self) -> None:
        """Runs forever."""
        while True:
            warning = await self._step()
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
        if empty and self._saved:
            return (
                f"this node has no data, and waits to rejoin {', '.join(member.id for member in self._saved)}. "
                "If it was removed, add it again (qkms cluster add). If the cluster is gone for good and this "
                f"node should bootstrap a new one, delete {path} and restart it"
            )
        if current and unlisted != self._saved:
            try:
                await asyncio.to_thread(save_members, self._config, unlisted)
            except OSError as error:
                return (
                    f"{path} cannot be written ({error.strerror}), so this node may not find the cluster after a "
                    "rebuild; list all members in [[cluster.members]]"
                )
            self._saved = unlisted
        return ""
