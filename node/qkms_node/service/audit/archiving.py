"""Moves old audit files into the archive: once for `qkms-node archive-audit`, or regularly inside the node."""

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import structlog

from qkms.audit import AuditBroken, Head, calls_genesis
from qkms.sentences import add_cause
from qkms_node.audit.archive import archive, chain_start, delete_archived
from qkms_node.audit.budget import DAY_S
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.config.node import Config
from qkms_node.service.audit.anchoring import FOLDER
from qkms_node.service.audit.reader import CALLS
from qkms_node.service.audit.retention import Retention
from qkms_node.service.detached import run_detached
from qkms_node.service.folder_identity import FolderIdentity, describe_failure
from qkms_node.telemetry.audit import Archived

log = structlog.get_logger(__name__)

PERIOD_S = 3_600.0
RETRY_S = 60.0


def archive_older(
    config: Config, folder: Path, days: float, also_before_s: Mapping[str, float] | None = None
) -> Iterator[Path]:
    """Moves the audit files that were last written more than `days` ago into `folder`; yields each copy.

    The folder must exist. The node may be running. `also_before_s` gives a Unix time for each chain: files from
    before that time move too, even if they are younger than `days`. Raises AuditBroken, OSError.
    """
    audit = config.node.data_dir / FOLDER
    genesis = Head(0, calls_genesis(config.cluster.id, config.node.id))
    for stem in (MUTATIONS, CALLS):
        before_s = max(time.time() - days * DAY_S, (also_before_s or {}).get(stem, 0.0))
        yield from archive(audit, stem, folder, before_s, chain_start(audit, genesis) if stem == CALLS else None)


def archive_folder(config: Config, target: Path) -> Path:
    """The folder of this node in an archive that several nodes share."""
    return target / config.node.id


class Archiver:
    """Archives old audit files regularly, as [audit] says. Archives nothing without an `archive_dir`.

    `ledger_s` returns the ledger's time. An archived file is deleted only when it is too old by both that time and
    this node's clock, because the clock may be ahead.
    """

    def __init__(self, config: Config, ledger_s: Callable[[], float], retention: Retention) -> None:
        self.retention = retention
        self._config = config
        self._ledger_s = ledger_s
        self._files = 0
        self._stopping = False
        self.failure = ""
        """Why old files cannot be archived; empty if they can."""

    def get_stats(self) -> Archived:
        """Figures for the metrics."""
        return Archived(self._files, bool(self.failure))

    async def run(self) -> None:
        """Runs the archiving and the `Retention` of the audit files, forever.

        Each works in a thread of its own, because the archive's disk may hang.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self.retention.run())
            await self._archive_regularly()

    async def _archive_regularly(self) -> None:
        """Looks for old files at least every hour, and at once when the budget is nearly used."""
        section = self._config.audit
        period_s = min(PERIOD_S, section.archive_after_days * DAY_S / 24)
        self._stopping = False
        try:
            while section.archive_dir is not None:
                self.retention.crowded.clear()
                await run_detached(self._step, archive_folder(self._config, section.archive_dir))
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(period_s, RETRY_S) if self.failure else period_s):
                        await self.retention.crowded.wait()
            await asyncio.Event().wait()
        finally:
            self._stopping = True

    def _step(self, folder: Path) -> None:
        """Deletes expired files from the archive, and then moves old audit files into it.

        Deleting comes first, because a full archive takes no more files. If the step fails, `failure` says why.
        """
        section = self._config.audit
        failure = ""
        try:
            (identity := FolderIdentity(folder.parent, self._config.node)).require()
            folder.mkdir(mode=0o700, exist_ok=True)
            if section.archive_keep_days:
                before_s = min(time.time(), self._ledger_s()) - section.archive_keep_days * DAY_S
                for stem in (MUTATIONS, CALLS):
                    for copy in delete_archived(folder, stem, before_s):
                        log.info("audit.archive_deleted", file=str(copy))
            early = self.retention.crowded_before_s
            for copy in archive_older(self._config, folder, section.archive_after_days, early):
                self._files += 1
                log.info("audit.archived", file=str(copy))
                if self._stopping:
                    return
                identity.require()
        except AuditBroken as broken:
            failure = add_cause("old audit files are not archived", str(broken), "run qkms audit verify")
        except OSError as error:
            failure = add_cause(
                "old audit files are not archived", describe_failure(error, folder, "[audit] archive_dir")
            )
        if failure and failure != self.failure:
            log.error("audit.archive_failed", reason=failure)
        self.failure = failure
