"""Brings the later versions of a restore back, once the cluster has a root of its own (see `later_versions`).

The work outlives the caller, because a root with QKD may be late, and the share holders should not have to come
again. A version that the first root cannot take, as after a fallback from QKD, is tried again with each next one.
If the node stops or is sealed first, the status names the versions, and `qkms backup recover` gets them.
"""

import asyncio

import structlog

from qkms_node.errors import QkmsError
from qkms_node.ledger.commands import RecoverVersions
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.recovery import VersionRecovery
from qkms_node.service.restore.upload import OpenedLedger
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

KEEP_S = 86_400.0
"""How long the node keeps the versions and their old roots in memory."""
POLL_S = 1.0

type Recovery = tuple[OpenedLedger, RecoverVersions]


class LaterRecovery:
    """The recovery that follows one restore. It starts at once.

    Attributes:
        left: The number of versions that have not been tried yet.
        failures: By the name of each version that has not come back, the reason.
    """

    def __init__(
        self, store: LedgerStore, roots: RootStore, recovery: VersionRecovery, pending: list[Recovery], epoch: int
    ) -> None:
        """`epoch` is the last one that the backup has."""
        self._store = store
        self._roots = roots
        self._recovery = recovery
        self._end_s = asyncio.get_running_loop().time() + KEEP_S
        self.left = sum(len(draft.versions) for _, draft in pending)
        self.failures: dict[str, str] = {}
        self.task = asyncio.create_task(self._run(pending, epoch))

    @property
    def _may_continue(self) -> bool:
        return not self._roots.sealed and asyncio.get_running_loop().time() < self._end_s

    async def _run(self, pending: list[Recovery], epoch: int) -> None:
        try:
            while pending and self._may_continue:
                if (active := await self._wait_for_root(epoch)) > epoch:
                    epoch = active
                    pending[:] = [each for each in pending if not await self._try(*each)]
        finally:
            names = (name for _, draft in pending for name in _list_names(draft))
            self.failures = dict.fromkeys(names, "the node has stopped trying") | self.failures
            self.left = 0

    async def _wait_for_root(self, epoch: int) -> int:
        """Waits briefly for a root after `epoch`, and returns the active one."""
        await self._store.wait_for(lambda state: state.active_epoch > epoch, POLL_S)
        with self._store.view() as state:
            return state.active_epoch

    async def _try(self, source: OpenedLedger, draft: RecoverVersions) -> bool:
        """Returns whether the versions are back."""
        problem = await self._add(source, draft)
        self.left = max(0, self.left - len(draft.versions))
        for name in _list_names(draft):
            self.failures.pop(name, None)
            if problem:
                self.failures[name] = problem
        if problem:
            log.warning("backup.versions_not_recovered", key=draft.key_id, reason=problem)
        return not problem

    async def _add(self, source: OpenedLedger, draft: RecoverVersions) -> str:
        while True:
            try:
                await self._recovery.add(source, draft)
            except QkmsError as error:
                if error.retry_after_s is None or not self._may_continue:
                    return error.message
                await asyncio.sleep(error.retry_after_s)
            else:
                return ""


def _list_names(draft: RecoverVersions) -> list[str]:
    return [f"keys/{draft.key_id}/versions/{each.version}" for each in draft.versions]
