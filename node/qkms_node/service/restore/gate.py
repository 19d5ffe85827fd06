"""Keeps callers waiting while a new cluster awaits its restore.

An empty cluster would refuse services for good, which ends watches, leases and token renewals, or it would let
them create keys and sessions, which a restore refuses to replace.

It also knows no revocations, so an operator's certificate may be that of an intruder. A restore keeps the
cluster's members, sites and revocations, among other tables (`KEPT_TABLES`). So nobody may change those before it.

Whoever restores first owns the cluster, and the first unseal chooses a passphrase. With
`cluster.new_operators_since_ms`, both take a certificate that is too new for the lost cluster to have revoked it.
A renewal keeps the date of the first certificate. The node's own clock plays no part.
"""

from datetime import UTC, datetime

from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.service.ledger.store import LedgerStore

RETRY_AFTER_S = 0.5
AWAITING = (
    "the cluster serves no keys until a backup is restored with `qkms backup restore` (cluster.await_restore)"
)

FOR_NEW_OPERATORS = frozenset(f"ClusterService/{each}" for each in ("Unseal", "PrepareRestore", "RestoreBackup"))
SERVED_BEFORE_RESTORE = frozenset(
    {
        # These change nothing. Backup and RenewCertificate are missing, because their results would last.
        *(f"ClusterService/Get{each}" for each in ("Status", "Topology", "Recovery")),
        *(f"ClusterService/List{each}" for each in ("Members", "Endpoints")),
        *(f"CertificateService/List{each}" for each in ("Certificates", "Revocations")),
        *(f"QkdService/List{each}" for each in ("Links", "LinkAlarms", "LinkSamples")),
        *(f"AuditService/{each}" for each in ("QueryAudit", "VerifyAudit", "GetAuditHead", "ListAnchors")),
        "metrics/read",
        # The restore needs these. Approvers keep their certificates, because an approval needs a request.
        *FOR_NEW_OPERATORS,
        "ClusterService/Approve",
        # The folders of a restored cluster keep the setting, also when only a witness has survived it since.
        "ClusterService/TrustWitness",
        # This takes a secret from the node's own disk.
        "CertificateService/RecoverAdministrator",
    }
)


def refuse_before_restore() -> QkmsError:
    """Returns an error with a code that clients of every release retry."""
    return QkmsError("ROOT_NOT_READY", f"{AWAITING}, and accepts no other change before that", RETRY_AFTER_S)


class RestoreGate:
    """Closed from the start if `cluster.await_restore` is set, until the ledger has had keys or a restore."""

    def __init__(self, config: Config, store: LedgerStore) -> None:
        self._store = store
        self._since_ms = config.cluster.new_operators_since_ms
        self._is_closed = config.cluster.await_restore

    @property
    def is_closed(self) -> bool:
        """Whether the restore is still awaited."""
        if self._is_closed:
            with self._store.view() as state:
                is_restored = any(record.finished for record in state.restores.values())
                self._is_closed = not (is_restored or state.keys or state.tombstones)
        return self._is_closed

    def find_refusal(self, method: str, certificate: CertificateId | None) -> QkmsError | None:
        """Returns the error for a call before the restore, or None if the call is served."""
        if method not in SERVED_BEFORE_RESTORE:
            return refuse_before_restore()
        if self._since_ms is None or method not in FOR_NEW_OPERATORS:
            return None
        if certificate is not None and certificate.first_issue_ms >= self._since_ms:
            return None
        since = datetime.fromtimestamp(self._since_ms // 1000, UTC)
        return QkmsError(
            "PERMISSION_DENIED",
            f"your certificate dates from before {since:%Y-%m-%d %H:%M:%S} UTC (cluster.new_operators_since_ms), "
            "and this cluster cannot tell before its restore whether it is revoked; use the operator's profile "
            "that `qkms-node init` has written, or have your CA issue a certificate with a later date",
        )

    def require_open(self) -> None:
        """Raises QkmsError while the restore is awaited."""
        if self.is_closed:
            raise refuse_before_restore()

    def list_warnings(self) -> list[str]:
        """For the node's status."""
        return [AWAITING] if self.is_closed else []
