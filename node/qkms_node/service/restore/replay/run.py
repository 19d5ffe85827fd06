"""Replays audit records on a backup's ledger, in order."""

from collections.abc import Iterable

from qkms.audit import DETAIL_PART
from qkms_node.ledger.commands import select_methods
from qkms_node.ledger.facts import Restore
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.restore.replay.access import AccessReplay
from qkms_node.service.restore.replay.credentials import CredentialReplay
from qkms_node.service.restore.replay.erasures import ErasureReplay
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.issuers import IssuerReplay
from qkms_node.service.restore.replay.keys import KeyReplay
from qkms_node.service.restore.replay.mounts import MountReplay
from qkms_node.service.restore.replay.records import Mutation

WITHOUT_EFFECT = select_methods(Restore.IGNORED, Restore.LISTED) | {
    # Records that no command writes: of changes to roots, and of scheduled actions.
    *("qkd_fell_back", "qkd_resumed", "root_relayed", "root_qber_raised", DETAIL_PART),
    *("forget_token", "expire_session", "forget_session", "expire_sae_key", "forget_sae_key"),
    *("expire_import", "rotate", "postpone_after_gap"),
}
"""The methods that mean nothing for a restored cluster. One that is neither here nor replayed is reported."""
TENANT_METHODS = frozenset({"create_tenant", "update_tenant", "delete_tenant"})
SUBJECTS = (KeyReplay, ErasureReplay, MountReplay, AccessReplay, IssuerReplay, CredentialReplay)


def is_relevant(method: str) -> bool:
    """Whether a replay needs the records of this method."""
    return method not in WITHOUT_EFFECT


def replay(state: State, records: Iterable[Mutation], now_ms: int) -> Findings:
    """Changes `state`, but not its revision and time, which say where the backup ends. Raises AuditBroken."""
    subjects = (
        KeyReplay(state, now_ms),
        ErasureReplay(state),
        MountReplay(state),
        AccessReplay(state),
        IssuerReplay(state, now_ms),
        CredentialReplay(state, now_ms),
    )
    by_method = {method: subject for subject in subjects for method in subject.METHODS}
    findings = Findings()
    backup_ms = state.time_ms
    for record in records:
        state.time_ms = record.time_ms
        try:
            if record.method in by_method:
                by_method[record.method].apply(record)
            elif record.method in TENANT_METHODS:
                findings.lost.append(Finding(record.resource, record.method[:6] + "d", record.time_ms))
            else:
                raise Refusal("UNKNOWN_COMMAND", "this release cannot replay it")
        except Refusal as refusal:
            text = f"{record.method} by {record.principal}: {refusal.message}"
            findings.unapplied.append(Finding(record.resource, text, record.time_ms))
    for subject in subjects:
        subject.finish(findings)
    state.time_ms = backup_ms
    return findings
