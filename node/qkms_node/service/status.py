"""Reports the status of this node, with warnings for its operator."""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from qkms.findings import Report, report_all
from qkms.positions import END_OF_ENTRY
from qkms.sentences import Text
from qkms_node.access.guard import Guard
from qkms_node.config.backup import BackupSection
from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica, ReplicaStatus
from qkms_node.consensus.raft.clocks import AGREE_MS
from qkms_node.ledger.history.records import HistoryRecord
from qkms_node.ledger.keys.internal import count_keys
from qkms_node.ledger.members.cluster_version import cluster_version
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.state import State
from qkms_node.release import RELEASE
from qkms_node.service.enrolment.renewal import Certificates
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_epochs.exposure_report import ExposureView
from qkms_node.service.root_store.roots import RootStore
from qkms_node.telemetry.findings import Summary

REWIND_NOTICE_MS = 24 * 3_600_000


@dataclass(frozen=True)
class EpochUse:
    """Usage of an epoch."""

    root: RootRecord
    version_count: int
    session_count: int
    sae_key_count: int
    recoverable: bool


@dataclass(frozen=True)
class NodeView:
    """Status of one node as it sees itself. `digest` is SHA-256 of the ledger at `applied_index`."""

    replica: ReplicaStatus
    applied_index: int
    applied_commands: int
    revision: int
    digest: bytes
    root: RootRecord | None
    open_epochs: list[int]
    seeding: str
    key_count: int
    version: str
    cluster_version: int
    start_s: float
    epoch_uses: list[EpochUse]
    recovery_set: str
    warnings: tuple[Report, ...]
    notices: tuple[Report, ...]
    certificate_expire_ms: int
    enrol_address: str
    signs: bool
    history: HistoryRecord | None
    exposure: ExposureView
    encryptor_keys: Mapping[str, int]
    audit: str = ""
    audit_refuses: bool = False
    shows_access: bool = False
    """Whether the caller may see the rules of the configuration."""


@dataclass(frozen=True)
class Diagnostics:
    """The sources from which the status gets what other parts of the node report.

    Attributes:
        waiting: Returns what the root epochs are waiting for.
        audit_failure: Returns why the audit fails.
        warnings: Returns findings that are also in the field `warnings`, as plain texts.
        notices: Returns the other findings, which would make scripts that check that field raise an alarm.
    """

    waiting: Callable[[], str]
    audit_failure: Callable[[], str]
    warnings: Callable[[], Iterable[Report]]
    notices: Callable[[], Iterable[Report]]
    audit_refuses: Callable[[], bool]
    exposure: Callable[[str], ExposureView]
    is_witness: Callable[[State], bool]
    encryptor_keys: Mapping[str, int]


class StatusReporter:
    """Collects the status of this node."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        replica: Replica,
        store: LedgerStore,
        roots: RootStore,
        certificates: Certificates,
        diagnostics: Diagnostics,
    ) -> None:
        self._config = config
        self._guard = guard
        self._replica = replica
        self._store = store
        self._roots = roots
        self._certificates = certificates
        self._diagnostics = diagnostics
        self._start_s = time.time()

    def report(self, principal: str) -> NodeView:
        """Returns this node's status; needs no quorum."""
        self._guard.require(principal, "cluster.status")
        with self._store.view() as state:
            applied_index, revision, digest = self._store.digest()
            applied_commands = 0 if state.command_number == END_OF_ENTRY else state.command_number
            # Before the first epoch is active, show the last attempt.
            root = state.roots.get(state.active_epoch) or state.roots.get(state.last_epoch)
            key_count = count_keys(state)
            recovery_set = present_set(state)
            history = state.history
            common_version = cluster_version(state)
        status = self._replica.status()
        exposure = self._diagnostics.exposure(principal)
        return NodeView(
            replica=status,
            applied_index=applied_index,
            applied_commands=applied_commands,
            revision=revision,
            digest=digest,
            root=root,
            open_epochs=self._roots.open_epochs(),
            seeding=self._diagnostics.waiting(),
            key_count=key_count,
            version=RELEASE,
            cluster_version=common_version,
            start_s=self._start_s,
            epoch_uses=self._epoch_uses(),
            recovery_set=recovery_set,
            history=history,
            exposure=exposure,
            encryptor_keys=self._diagnostics.encryptor_keys,
            warnings=self._list_warnings(exposure),
            notices=(*self._diagnostics.notices(), *exposure.hints),
            certificate_expire_ms=self._certificates.expire_ms,
            enrol_address=_enrol_address(self._config),
            signs=self._certificates.signs,
            audit=self._diagnostics.audit_failure(),
            audit_refuses=self._diagnostics.audit_refuses(),
            shows_access=self._guard.allows(principal, "policies.list"),
        )

    def summarize(self) -> Summary:
        """For the metrics. Adds findings that a client derives from the status."""
        with self._store.view() as state:
            history = state.history_id
            lacks_recovery = bool(state.active_epoch) and not present_set(state)
            is_witness = self._diagnostics.is_witness(state)
        used = [each.root.epoch for each in self._epoch_uses() if each.version_count and not is_witness]
        held = {epoch: epoch in self._roots.open_epochs() for epoch in used}
        exposure = self._diagnostics.exposure("")
        reports = (*self._list_warnings(exposure), *self._diagnostics.notices(), *exposure.hints)
        derived = {
            "no-recovery-key": lacks_recovery,
            "node-without-root": not self._roots.sealed and not all(held.values()),
            "audit-failing": self._diagnostics.audit_failure(),
        }
        return Summary([*reports, *(Report(code, "") for code, holds in derived.items() if holds)], held, history)

    def _list_warnings(self, exposure: ExposureView) -> tuple[Report, ...]:
        with self._store.view() as state:
            ledger_ms = state.time_ms
        status = self._replica.status()
        return (
            *self._certificates.warnings,
            *report_all("clock", *_list_clock_warnings(status.clock_problem, ledger_ms)),
            *report_all("may-not-vote", *_list_vote_warnings(status, self._config.node.id)),
            *report_all("disk-space", status.disk_problem),
            *self._diagnostics.warnings(),
            *exposure.warnings,
        )

    def _epoch_uses(self) -> list[EpochUse]:
        with self._store.view() as state:
            present = present_set(state)
            by_version = state.versions.counts["epoch"]
            by_session = state.sessions.counts["epoch"]
            by_sae_key = state.sae_keys.counts["epoch"]
            return [
                EpochUse(
                    r,
                    by_version[r.epoch],
                    by_session[r.epoch],
                    by_sae_key[r.epoch],
                    bool(present) and r.recovery_set == present,
                )
                for r in state.roots.list_in_use()
            ]


def _list_clock_warnings(problem: str, ledger_ms: int) -> list[str]:
    """Warnings about the clocks of this node and of the ledger."""
    ahead_s = ledger_ms // 1000 - int(time.time())
    late = Text(
        f"the ledger's time is {ahead_s} s ahead of this node's clock, so expiries and scheduled changes wait",
        "the ledger goes back to the time of most clocks",
    )
    return [*filter(None, [problem]), *([late] if ahead_s > AGREE_MS // 1000 and not problem else [])]


def list_rewinds(state: State, now_ms: int) -> list[Report]:
    """Reports for a day that the ledger's time went back: what fell due at the wrong time has happened."""
    return [
        Report(
            "clock-set-back",
            f"at {datetime.fromtimestamp(each.to_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC, the ledger's time followed "
            f"the clocks back by {timedelta(seconds=(each.from_ms - each.to_ms) // 1000)}",
        )
        for each in state.rewinds.values()
        if 0 <= now_ms - each.to_ms + AGREE_MS < REWIND_NOTICE_MS
    ]


def list_replaced_shares(state: State, backup: BackupSection | None, now_ms: int) -> list[Report]:
    """Reports the last replacement of the shares, for as long as retention keeps backups from before it."""
    return [
        Report(
            "shares-replaced",
            Text(
                f"{each.replacer} replaced the recovery shares at "
                f"{datetime.fromtimestamp(each.create_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC",
                f"only the new set {each.set_id} opens the backups since then",
            ),
        )
        for each in state.recovery.values()
        if each.replacer and backup and now_ms - each.create_ms < backup.keep * backup.interval_ms
    ]


def _list_vote_warnings(status: ReplicaStatus, node_id: str) -> list[str]:
    """Warns if this voter does not vote."""
    if status.may_vote or not status.configuration.voters:
        return []
    absent = sorted(status.configuration.voters.keys() - status.connected - {node_id})
    effect = "so it does not count for the quorum yet"
    outlook = "it votes once it has caught up with a leader"
    if absent and status.leader_id is None:
        problem = f"it has no Raft connection to {', '.join(absent)} (see consensus.dial_failed in its log)"
        return [Text(f"{problem}. Its disk is new or was reset, {effect}", outlook)]
    return [Text(f"its disk is new or was reset to an earlier image, {effect}", outlook)]


def _enrol_address(config: Config) -> str:
    enrol = config.enrolment
    return "" if enrol is None else enrol.address or enrol.listen
