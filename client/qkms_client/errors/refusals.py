"""Definite refusals by a node: the same call will be refused again."""

from qkms.approvals import APPROVAL
from qkms_client.errors.base import Category, Conflict, QkmsError


class InvalidField(QkmsError):
    """The server does not accept a field; `fields` names it."""

    default_reason = "INVALID_FIELD"
    category = Category.INVALID
    advice = "correct the named field and call again"


class RequestIdReused(QkmsError):
    """The request_id was already used for a different request."""

    default_reason = "REQUEST_ID_REUSED"
    category = Category.INVALID
    advice = "to get the earlier response, repeat that request unchanged; a new request_id makes a second change"


class CiphertextMalformed(QkmsError):
    """Not a ciphertext of this service: truncated, or in an unknown format."""

    default_reason = "CIPHERTEXT_MALFORMED"
    category = Category.INVALID
    advice = "pass the ciphertext exactly as encrypt returned it, complete and without further encoding"


class CiphertextRejected(QkmsError):
    """Altered, or made with another key, context or authenticated data; deliberately not distinguished."""

    default_reason = "CIPHERTEXT_REJECTED"
    category = Category.INVALID
    advice = "decrypt with the key, context and authenticated data it was encrypted with"


class PlaintextTooLarge(QkmsError):
    """The plaintext exceeds the limit of Encrypt; `limit` is in bytes."""

    default_reason = "PLAINTEXT_TOO_LARGE"
    category = Category.INVALID
    advice = "encrypt large data locally under a data key (generate_data_key)"

    @property
    def limit(self) -> int | None:
        """The largest plaintext in bytes."""
        return self._number("limit")


class KeyNotFound(QkmsError):
    """The key does not exist, or the caller may not see it."""

    default_reason = "KEY_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the name, or create the key"


class VersionNotFound(QkmsError):
    """The key has no such version."""

    default_reason = "VERSION_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "list the versions of the key"


class VersionLost(VersionNotFound):
    """The version was made after the backup that was restored, or only lost nodes held it, if it ever existed."""

    default_reason = "VERSION_LOST"
    advice = "bring it back with qkms backup recover, from the backup folder or a later backup"


class SessionNotFound(QkmsError):
    """The caller has no such session; it may have expired."""

    default_reason = "SESSION_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the session id with the peer, or open a new session"


class LinkNotFound(QkmsError):
    """The node has no quantum link to that peer."""

    default_reason = "LINK_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "list the links (qkms links)"


class KeyExists(QkmsError):
    """The key already exists."""

    default_reason = "KEY_EXISTS"
    category = Category.CONFLICT
    advice = "use the existing key, or choose another key id"


class SessionExists(QkmsError):
    """Another offer already uses the session id."""

    default_reason = "SESSION_EXISTS"
    category = Category.CONFLICT
    advice = "open the session with a new session id"


class VersionConflict(Conflict):
    """The primary version is not the expected one: the key was rotated in the meantime."""

    default_reason = "VERSION_CONFLICT"
    advice = "read the key again and decide whether it still needs a rotation"


class EpochConflict(Conflict):
    """The active root epoch is not the expected one."""

    default_reason = "EPOCH_CONFLICT"
    advice = "read the status again and decide whether the root still needs a rotation"


class StoreExhausted(QkmsError):
    """Too few QKD keys are stored for a new root epoch, and the root policy neither waits nor falls back."""

    default_reason = "STORE_EXHAUSTED"
    category = Category.CONFLICT
    advice = "check the key stores (qkms links), and try again once they have filled up"


class RotationPending(QkmsError):
    """Another rotation is in progress."""

    default_reason = "ROTATION_PENDING"
    category = Category.CONFLICT
    advice = "wait until the rotation in progress has finished"


class IllegalTransition(QkmsError):
    """The version cannot change from its current state to the requested one."""

    default_reason = "ILLEGAL_TRANSITION"
    category = Category.CONFLICT
    advice = "list the versions to see the current state"


class VersionDisabled(QkmsError):
    """The version is suspended and cannot be used."""

    default_reason = "VERSION_DISABLED"
    category = Category.CONFLICT
    advice = "enable the version to use it"


class VersionDestroyed(QkmsError):
    """The version is destroyed, or scheduled to be."""

    default_reason = "VERSION_DESTROYED"
    category = Category.NOT_FOUND
    advice = (
        "within its grace period, qkms keys restore brings the version back; afterwards, qkms backup recover "
        "does, until the backups that have it are deleted"
    )


class VersionIsPrimary(QkmsError):
    """The primary version of a key cannot be destroyed while it is active."""

    default_reason = "VERSION_IS_PRIMARY"
    category = Category.CONFLICT
    advice = "rotate the key first, or disable the version"


class VersionStaged(QkmsError):
    """The version is staged and cannot be used before its activation."""

    default_reason = "VERSION_STAGED"
    category = Category.CONFLICT
    advice = "validate and activate the version"


class VersionCompromised(QkmsError):
    """The version is compromised: it no longer encrypts or signs, and decrypts only if the key allows it."""

    default_reason = "VERSION_COMPROMISED"
    category = Category.CONFLICT
    advice = "rotate the key and rewrap; set allow_compromised_decrypt to read old data until then"


class VersionTooOld(QkmsError):
    """The version is below the key's minimum version for this operation."""

    default_reason = "VERSION_TOO_OLD"
    category = Category.CONFLICT
    advice = "use a newer version, or lower min_decrypt_version or min_encrypt_version"


class LeaseRefused(QkmsError):
    """The key cannot be leased, or a rate limit that a lease would evade applies to the caller."""

    default_reason = "LEASE_REFUSED"
    category = Category.CONFLICT
    advice = "use the key through the cluster, or set allow_leases on it"


class VersionNotValidated(QkmsError):
    """Too few nodes have confirmed the staged version; the metadata lists the `missing` ones."""

    default_reason = "VERSION_NOT_VALIDATED"
    category = Category.CONFLICT
    advice = "validate the version once a quorum of nodes has caught up"


class ActivationTooEarly(QkmsError):
    """Nodes or verifiers may not know the version yet; `retry_after`, if set, says for how long, in seconds."""

    default_reason = "ACTIVATION_TOO_EARLY"
    category = Category.CONFLICT
    advice = "wait for the named time, or rotate with --gradual; in an emergency, use --immediately"


class MinVersionTooHigh(QkmsError):
    """The minimum version would be above the primary one, which leaves no usable version."""

    default_reason = "MIN_VERSION_TOO_HIGH"
    category = Category.CONFLICT
    advice = "rotate the key first"


class NoPrimaryVersion(QkmsError):
    """The key has no active version yet."""

    default_reason = "NO_PRIMARY_VERSION"
    category = Category.CONFLICT
    advice = "stage or import a version, validate it and activate it"


class KeyDisabled(QkmsError):
    """The key is disabled and cannot be used."""

    default_reason = "KEY_DISABLED"
    category = Category.CONFLICT
    advice = "enable the key to use it; if it awaits its erasure, restore it first"


class KeyDeleted(QkmsError):
    """The key was deleted; its name cannot be reused."""

    default_reason = "KEY_DELETED"
    category = Category.NOT_FOUND
    advice = "use another key; if it was deleted by mistake, qkms backup recover brings it back from a backup"


class KeyHasVersions(QkmsError):
    """A key can be deleted only after all its versions are destroyed."""

    default_reason = "KEY_HAS_VERSIONS"
    category = Category.CONFLICT
    advice = "destroy the versions and wait until their grace period ends"


class DeletionProtected(QkmsError):
    """The key is protected from destruction."""

    default_reason = "DELETION_PROTECTED"
    category = Category.CONFLICT
    advice = "remove the protection by updating the key"


class EtagMismatch(Conflict):
    """The resource has changed since its etag was read."""

    default_reason = "ETAG_MISMATCH"
    advice = "read the resource again and decide whether the change is still wanted"


class NotExportable(QkmsError):
    """The key was not created as exportable."""

    default_reason = "NOT_EXPORTABLE"
    category = Category.CONFLICT
    advice = "create an exportable key for material that must leave the cluster"


class ImportNotFound(QkmsError):
    """The import's wrapping key was already used or replaced, or has expired."""

    default_reason = "IMPORT_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "get new import parameters and wrap the material again"


class WrappingRejected(QkmsError):
    """The material cannot be unwrapped, or the public key is unusable."""

    default_reason = "WRAPPING_REJECTED"
    category = Category.INVALID
    advice = "check the public key and the wrapping method, and wrap again for this import"


class MaterialRejected(QkmsError):
    """The unwrapped material does not suit the key: wrong algorithm or size, malformed, or weak."""

    default_reason = "MATERIAL_REJECTED"
    category = Category.INVALID
    advice = "import valid material for the key's algorithm; the import parameters can be used again"


class TicketRejected(QkmsError):
    """The partner's ticket is altered, late or for another key, or its QKD key cannot be collected."""

    default_reason = "TICKET_REJECTED"
    category = Category.INVALID
    advice = "compare qkms keys versions with the partner's; nothing has changed here"


class LinkUnusable(QkmsError):
    """The link to the partner has an alarm, or its KME delivers no admissible key. Nothing was staged."""

    default_reason = "LINK_UNUSABLE"
    category = Category.CONFLICT
    advice = "see the link in qkms links, and retry once it is usable"


class AlgorithmUnsuitable(QkmsError):
    """The key's algorithm does not support the operation; the metadata has algorithm, operation and operations."""

    default_reason = "ALGORITHM_UNSUITABLE"
    category = Category.INVALID
    advice = "use a key whose algorithm supports the operation; the algorithm of a key cannot be changed"


class GradeTooLow(QkmsError):
    """The grade of the active root epoch is lower than required."""

    default_reason = "GRADE_TOO_LOW"
    category = Category.CONFLICT
    advice = "require less or, unless the material is imported, wait for a root epoch seeded by quantum links"


class RelaysRefused(QkmsError):
    """The key refuses relayed QKD keys, and the root epoch was seeded with some."""

    default_reason = "RELAYS_REFUSED"
    category = Category.CONFLICT
    advice = "wait for a root epoch seeded over direct links, or let the key accept relays"


class QberTooHigh(QkmsError):
    """A link of the root epoch or to a partner had a higher QBER than the key allows, or an unknown one."""

    default_reason = "QBER_TOO_HIGH"
    category = Category.CONFLICT
    advice = (
        "a link's highest QBER counts for a day, or until qkms links reset-baseline, and an unknown one needs "
        "telemetry; then rotate the root or stage the partner's version again, or else raise the key's limit"
    )


class SessionStateConflict(QkmsError):
    """The session's state does not allow this step."""

    default_reason = "SESSION_STATE"
    category = Category.CONFLICT
    advice = "open a new session"


class PermissionDenied(QkmsError):
    """No access rule allows the call for the caller's principal."""

    default_reason = "PERMISSION_DENIED"
    category = Category.DENIED
    advice = "ask the operator for an access rule for this principal and action"


class ApprovalRequired(PermissionDenied):
    """The call needs a second person. After `wait_for_approvals`, a client waits instead of raising this."""

    advice = "call wait_for_approvals first, because a repeated call may be a new request with a new id"

    @property
    def approval_id(self) -> str:
        """The id for `qkms approve`."""
        return self.metadata[APPROVAL]


class HistoryCompacted(QkmsError):
    """Events after the resume token are no longer kept."""

    default_reason = "HISTORY_COMPACTED"
    category = Category.NOT_FOUND
    advice = "list the keys, then watch again without a resume token"

    @property
    def oldest_revision(self) -> int | None:
        """The oldest revision still kept."""
        return self._number("oldest_revision")


class InternalError(QkmsError):
    """The node had an internal error. A mutation may have taken effect: retry it with its request_id."""

    default_reason = "INTERNAL"
    advice = "give the incident number to the operator of the node"


class PolicyNotFound(QkmsError):
    """There is no such policy."""

    default_reason = "POLICY_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the name, or create the policy"


class RoleNotFound(QkmsError):
    """There is no such role."""

    default_reason = "ROLE_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the name, or create the role"


class TenantNotFound(QkmsError):
    """There is no such tenant."""

    default_reason = "TENANT_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the name, or create the tenant"


class IssuerNotFound(QkmsError):
    """There is no such issuer."""

    default_reason = "ISSUER_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "check the name, or create the issuer"


class GrantNotFound(QkmsError):
    """There is no such grant; it may have expired."""

    default_reason = "GRANT_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "list the grants"


class TokenNotFound(QkmsError):
    """There is no such access token; it may have expired."""

    default_reason = "TOKEN_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "list the tokens"


class PolicyExists(QkmsError):
    """The policy already exists."""

    default_reason = "POLICY_EXISTS"
    category = Category.CONFLICT
    advice = "update the existing policy, or choose another id"


class RoleExists(QkmsError):
    """The role already exists."""

    default_reason = "ROLE_EXISTS"
    category = Category.CONFLICT
    advice = "update the existing role, or choose another id"


class TenantExists(QkmsError):
    """The tenant already exists."""

    default_reason = "TENANT_EXISTS"
    category = Category.CONFLICT
    advice = "update the existing tenant, or choose another id"


class IssuerExists(QkmsError):
    """The issuer already exists."""

    default_reason = "ISSUER_EXISTS"
    category = Category.CONFLICT
    advice = "update the existing issuer, or choose another id"


class GrantExists(QkmsError):
    """The grant already exists."""

    default_reason = "GRANT_EXISTS"
    category = Category.CONFLICT
    advice = "choose another grant id"


class TokenExists(QkmsError):
    """The access token already exists."""

    default_reason = "TOKEN_EXISTS"
    category = Category.CONFLICT
    advice = "create another token"


class PolicyInUse(QkmsError):
    """A role names the policy."""

    default_reason = "POLICY_IN_USE"
    category = Category.CONFLICT
    advice = "remove the policy from the roles first"


class QuotaExceeded(QkmsError):
    """A quota is exhausted; the metadata names the tenant and the quota."""

    default_reason = "QUOTA_EXCEEDED"
    category = Category.LIMITED
    advice = "remove unused keys, versions or sessions, or ask for a higher quota"


class LedgerFull(QkmsError):
    """The cluster's state has reached its configured maximum size; nothing was written."""

    default_reason = "LEDGER_FULL"
    category = Category.LIMITED
    advice = "remove unused resources, or ask the operator for a higher limit (qkms status shows the figures)"


class AuditKeyUnknown(QkmsError):
    """The node's audit key cannot be unwrapped, or is not registered."""

    default_reason = "AUDIT_KEY_UNKNOWN"
    advice = "see the node's status; restore its key file"


class AuditBroken(QkmsError):
    """A node's audit log was altered, or truncated after an anchor."""

    default_reason = "AUDIT_BROKEN"
    advice = "run qkms audit verify for that node, and keep its files unchanged"


class LoginRefused(QkmsError):
    """No issuer accepts the token, or its principal is revoked; the message says why."""

    default_reason = "LOGIN_REFUSED"
    category = Category.DENIED
    advice = "compare the token's claims (qkms login --claims) with the settings of the issuer"
