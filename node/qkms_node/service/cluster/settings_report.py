"""Records in the ledger what a successor would inherit, because a node is often dead when it is replaced."""

from collections.abc import Callable

import tomli_w

from qkms_node.config.inheritance import APPROVALS, list_duties, select_inherited
from qkms_node.config.node import Config
from qkms_node.ledger.commands import ReportSettings
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.ledger.members.records import SettingsRecord
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

MAX_BYTES = 48 * 1024
"""The maximum size of the inherited settings, which keeps the log entry under 64 KiB."""


class SettingsReporter:
    """Records this node's settings and duties in the ledger.

    `signs` returns whether this node can sign certificates, which may change while it runs.
    """

    def __init__(self, config: Config, store: LedgerStore, proposer: Proposer, signs: Callable[[], bool]) -> None:
        self._node_id = config.node.id
        self._seal_mode = config.seal.mode
        settings = select_inherited(config)
        text = tomli_w.dumps(settings)
        self._inherited = text if len(text.encode()) <= MAX_BYTES else ""
        self._duties = list_duties(settings) + ((APPROVALS,) if config.access.approvers else ())
        self._store = store
        self._proposer = proposer
        self._signs = signs

    async def step(self) -> None:
        """Proposes the settings, unless the ledger has them or cannot hold them yet."""
        duties = ("signing", *self._duties) if self._signs() else self._duties
        settings = SettingsRecord(self._inherited, duties, self._seal_mode)
        with self._store.view() as state:
            if cluster_version(state) < RECOVERY or self._node_id not in state.members:
                return
            known = state.member_settings.get(self._node_id)
        if known != settings:
            await self._proposer.execute(ReportSettings(self._node_id, settings))
