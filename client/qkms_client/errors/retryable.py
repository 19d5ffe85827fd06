"""Errors for which a retry may help: the cluster could not serve the call now."""

from qkms_client.errors.base import Category, Retryable


class NoQuorum(Retryable):
    """No majority of nodes is reachable; nothing was written."""

    default_reason = "NO_QUORUM"
    advice = "restore a majority of nodes; until then, reads can use bounded() or STALE_OK"


class NotCommitted(Retryable):
    """The change was definitely not written."""

    default_reason = "NOT_COMMITTED"
    advice = "retry the call"


class OutcomeUnknown(Retryable):
    """A mutation may or may not have taken effect.

    Retry it with this error's `request_id` and the same arguments to find out:
    it takes effect once, however often it is retried. If a retry is refused, the mutation has had no
    effect so far, but a delayed attempt could still commit once the obstacle is gone.
    """

    default_reason = "OUTCOME_UNKNOWN"
    category = Category.UNANSWERED
    advice = "retry the call with the same request_id and the same arguments"


class RootNotReady(Retryable):
    """No root epoch is active yet, or this node has not unwrapped it."""

    default_reason = "ROOT_NOT_READY"
    advice = "qkms status shows which nodes serve keys, and why the others do not"


class TooStale(Retryable):
    """The node's state is staler than the read allows."""

    default_reason = "TOO_STALE"
    advice = "restore the node's connection to the quorum"


class ShuttingDown(Retryable):
    """The node is shutting down."""

    default_reason = "SHUTTING_DOWN"
    advice = "use another node"


class RevisionNotReached(Retryable):
    """The node has not caught up with the revision that this client has seen."""

    default_reason = "REVISION_NOT_REACHED"
    advice = "use another node, or wait until this one has caught up"


class Unavailable(Retryable):
    """No response from the node: it is unreachable, or the connection broke."""

    default_reason = "UNAVAILABLE"
    advice = "check the endpoints and the certificates, and that the nodes are running"


class Overloaded(Retryable):
    """The node refused the call, or the client did not send it, because too many calls run at once."""

    default_reason = "RESOURCE_EXHAUSTED"
    advice = "call less often, or spread the calls over more nodes"


class BatchFull(Retryable):
    """The other responses of the batch left no room for this one."""

    default_reason = "BATCH_FULL"
    advice = "send the call in another batch"


class DeadlineExceeded(Retryable):
    """No response in time."""

    default_reason = "DEADLINE_EXCEEDED"
    category = Category.UNANSWERED
    advice = "allow more time, or check the nodes"


class RateLimited(Retryable):
    """The access rule that allows the call has a rate limit per node, which is exceeded; nothing was done."""

    default_reason = "RATE_LIMITED"
    category = Category.LIMITED
    advice = "call less often, or ask for a higher rate limit"


class AuditUnavailable(Retryable):
    """The node cannot write its audit log and refuses calls."""

    default_reason = "AUDIT_UNAVAILABLE"
    advice = "use another node; see its status for the reason, often a full disk"


class IssuerUnavailable(Retryable):
    """The node has no current public keys of the token's issuer, and cannot fetch them now."""

    default_reason = "ISSUER_UNAVAILABLE"
    advice = "try again later; if it persists, an operator must check that the nodes reach the issuer"
