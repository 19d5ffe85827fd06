"""Errors of membership changes."""

from qkms_client.errors.base import Category, QkmsError, Retryable


class MemberNotFound(QkmsError):
    """There is no such member."""

    default_reason = "MEMBER_NOT_FOUND"
    category = Category.NOT_FOUND
    advice = "list the members (qkms cluster members)"


class MemberExists(QkmsError):
    """The node is a member with other addresses, or another member has one of its addresses or its SAE id."""

    default_reason = "MEMBER_EXISTS"
    category = Category.CONFLICT
    advice = "list the members; remove the conflicting one, or choose another address"


class MemberNotReady(QkmsError):
    """The member has not joined yet, lacks the root, is not a voter, or is a witness."""

    default_reason = "MEMBER_NOT_READY"
    category = Category.CONFLICT
    advice = "start the node and wait until it has joined (qkms cluster members), then try again"


class MemberLimit(QkmsError):
    """The cluster already has the maximum number of members or voters."""

    default_reason = "MEMBER_LIMIT"
    category = Category.CONFLICT
    advice = "remove a member first"


class LastVoter(QkmsError):
    """The member is the only voter: it can neither be removed nor hand over leadership."""

    default_reason = "LAST_VOTER"
    category = Category.CONFLICT
    advice = "add and promote another member first"


class NotFounded(Retryable):
    """The cluster is new, and has not recorded its members or sites yet; nothing was changed."""

    default_reason = "NOT_FOUNDED"
    advice = "try again in a moment"


class TopologyConflict(QkmsError):
    """Somebody changed the sites or links after the caller read them; nothing was changed."""

    default_reason = "TOPOLOGY_CONFLICT"
    category = Category.CONFLICT
    advice = "read the topology again (qkms sites), and repeat the change if it is still needed"


class RevocationUnsafe(QkmsError):
    """The revocation covers the caller, the last administrator or a member; nothing was revoked."""

    default_reason = "REVOCATION_UNSAFE"
    category = Category.CONFLICT
    advice = "see what it covers with qkms cert revoke --dry-run, or qkms cert inventory"


class TopologyInvalid(QkmsError):
    """The sites or links do not fit the members of the cluster; nothing was changed."""

    default_reason = "TOPOLOGY_INVALID"
    category = Category.CONFLICT
    advice = "compare them with the members and sites of the cluster (qkms sites)"
