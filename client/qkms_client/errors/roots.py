"""Errors of seals, recovery and backups, from nodes and from the caller's own shares and files."""

from qkms_client.errors.base import Category, Conflict, QkmsError, Retryable


class Sealed(Retryable):
    """The node is sealed: it holds no roots and no keys."""

    default_reason = "SEALED"
    advice = "use another node, or unseal this one (qkms unseal)"


class RecoveryConflict(Conflict):
    """The current recovery set is not the expected one."""

    default_reason = "RECOVERY_CONFLICT"
    advice = "check the current recovery set (qkms recovery show) and decide again"


class RestoreConflict(Conflict):
    """The node does not have the earlier parts of this restore."""

    default_reason = "RESTORE_CONFLICT"
    advice = "start the restore again from the beginning"


class EpochNotFound(QkmsError):
    """The root epoch is not in use."""

    default_reason = "EPOCH_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the recovery key again (qkms recovery show): an epoch may have ended in the meantime"


class UnsealRejected(QkmsError):
    """The passphrase or PIN does not unseal the node's root store; the node stays sealed."""

    default_reason = "UNSEAL_REJECTED"
    category = Category.INVALID
    advice = "try again with the correct passphrase or PIN"


class SealUnusable(QkmsError):
    """The node cannot use its configured seal; it stays sealed."""

    default_reason = "SEAL_UNUSABLE"
    advice = "fix the problem that the message names on that node"


class LastHolder(QkmsError):
    """No other node is known to hold the root, and this node does not store it on disk."""

    default_reason = "LAST_HOLDER"
    category = Category.CONFLICT
    advice = "unseal another node first; or use --even-if-last, with recovery shares at hand"


class RecoveryRejected(QkmsError):
    """The recovered root does not match the commitment in the ledger; nothing has changed."""

    default_reason = "RECOVERY_REJECTED"
    category = Category.INVALID
    advice = "run the recovery again, with shares of the current set"


class BackupNotAccepted(QkmsError):
    """The node cannot read the backup, or refuses to restore it in this way; nothing has changed."""

    default_reason = "BACKUP_REJECTED"
    category = Category.INVALID
    advice = "correct the cause that the message names; if that is a damaged file, use another backup"


class ClusterNotEmpty(QkmsError):
    """The cluster already has keys or sessions, which a restore would replace."""

    default_reason = "CLUSTER_NOT_EMPTY"
    category = Category.CONFLICT
    advice = "restore into a new cluster"


class RecoveryFailed(QkmsError):
    """Recovery shares are unreadable, do not belong together, or are from another set. Nothing was recovered."""

    default_reason = "RECOVERY_FAILED"
    category = Category.INVALID
    advice = "check each share and the set it names; give shares of the current set (qkms recovery show)"


class BackupInvalid(QkmsError):
    """The file is not a backup, is truncated or altered, or needs another key. Do not use it."""

    default_reason = "BACKUP_INVALID"
    category = Category.INVALID
    advice = "use another copy of the backup, or the key it was made for"
