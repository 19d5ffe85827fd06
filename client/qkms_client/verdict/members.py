"""Combines the nodes' own views into one state for each member. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum

from qkms_client.errors import DeadlineExceeded, QkmsError
from qkms_client.types import Member, MemberRole, NodeStatus, Role

Responses = Mapping[str, NodeStatus | QkmsError]
"""The result of `status_of_all`."""

MAX_LAG = timedelta(seconds=5)
"""A node confirms its state with the quorum several times a second. After this long, it does not keep up."""
MAX_BEHIND = 1_000
"""The same in log entries, for a member that only the leader reports on."""
"""Part of the warning of a voter whose disk may lack entries."""
"""Part of the warning of a node with `cluster.await_restore`."""
_EXPIRED = "its certificate has expired"
"""Part of the error of a connection to such a node."""
_SAME_CONTACT = timedelta(seconds=1)
_STALENESS_BOUND = "limits.default_max_staleness_ms"
_DEFAULT_BOUND_MS = 30_000


class Condition(Enum):
    """Whether a member takes part. UNREACHED: it does, as its peers report, but did not respond to this client."""

    UP = "up"
    UNREACHED = "unreached"
    LAGGING = "lagging"
    DOWN = "down"
    NOT_JOINED = "not joined"
    SEPARATE = "separate"


@dataclass(frozen=True)
class MemberState:
    """The current state of a member.

    Attributes:
        voter: Whether it is one of the members of which a quorum is a majority.
        votes: Whether it would acknowledge a write now.
    """

    id: str
    site: str
    voter: bool
    witness: bool
    condition: Condition
    votes: bool
    serves: bool


@dataclass(frozen=True)
class Survey:
    """The responses of all nodes, sorted by whether they belong to the cluster.

    Attributes:
        reference: The status whose list of members counts.
        statuses: The responses of those members, by node id.
        others: The responses of nodes that are not members, or have another history.
    """

    reference: NodeStatus
    statuses: Mapping[str, NodeStatus]
    others: Mapping[str, NodeStatus]
    members: tuple[MemberState, ...]


def survey(responses: Responses) -> Survey | None:
    """Returns the state of each member; None if no node has responded."""
    responded = {each.node_id: each for each in responses.values() if isinstance(each, NodeStatus)}
    if not responded:
        return None
    reference = max(_list_trusted(responded), key=_rank)
    listed = {member.id for member in reference.members}
    statuses = {
        node: status
        for node, status in responded.items()
        if (node in listed or status is reference) and not has_other_history(status, reference)
    }
    others = {node: status for node, status in responded.items() if node not in statuses}
    members = tuple(_assess(member, reference, statuses, others) for member in reference.members)
    # Raft has its own thread, so a node whose event loop hangs still looks well to its peers.
    idle = {node for node, each in responses.items() if isinstance(each, DeadlineExceeded)} - statuses.keys()
    idle.update(list_expired(responses))
    idle |= listed if awaits_restore(reference) else set()
    members = tuple(replace(member, serves=False) if member.id in idle else member for member in members)
    return Survey(reference, statuses, others, members)


def list_expired(responses: Responses) -> list[str]:
    """Returns the nodes that run, but have presented an expired certificate."""
    errors = {node: each for node, each in responses.items() if isinstance(each, QkmsError)}
    return sorted(node for node, error in errors.items() if _EXPIRED in error.message)


def _list_trusted(responded: Mapping[str, NodeStatus]) -> list[NodeStatus]:
    """The statuses of the nodes that are no witnesses; all, if there is none.

    A witness may lie about who is one, so a node counts as one only by its own word or that of most others.
    """

    def is_witness(status: NodeStatus) -> bool:
        others = (each for each in responded.values() if each is not status and not each.witness)
        claims = [member.witness for each in others for member in each.members if member.id == status.node_id]
        return status.witness or 2 * sum(claims) > len(claims)

    return [each for each in responded.values() if not is_witness(each)] or list(responded.values())


def has_quorum(status: NodeStatus) -> bool:
    """Whether a node has a leader, and a quorum has confirmed its state just now."""
    header = status.header
    return bool(header and header.leader_known and header.staleness is not None and header.staleness <= MAX_LAG)


def find_leader_behind_witness(found: Survey) -> tuple[str, MemberState] | None:
    """Returns a witness that still has a quorum although the other responding nodes have none, and its leader.

    A witness also names a leader that has just died. So its contact with the quorum must be clearly newer.
    """
    header = found.reference.header
    lag = header.staleness if header and header.staleness is not None else timedelta.max
    silent = {member.id: member for member in found.members if member.id not in found.statuses}
    for node, status in () if has_quorum(found.reference) else sorted(found.statuses.items()):
        staleness = status.header.staleness if status.header else None
        is_newer = staleness is not None and staleness + _SAME_CONTACT < lag
        if is_newer and has_quorum(status) and (leader := silent.get(_get_leader(status))):
            return node, leader
    return None


def awaits_restore(status: NodeStatus) -> bool:
    """Whether a node refuses calls for keys until a backup is restored."""
    return any(each.code == "awaiting-restore" for each in status.findings)


def is_superseded(status: NodeStatus) -> bool:
    """Whether a node has stopped voting and serving, because a later history has replaced its own."""
    return any(each.code == "superseded" for each in status.findings)


def list_slow_disks(found: Survey) -> set[str]:
    """Returns the nodes that report a slow or hanging disk, which looks like a broken network to their peers."""
    return {node for node, own in found.statuses.items() if any(each.code == "disk-slow" for each in own.findings)}


def get_history(status: NodeStatus) -> int:
    """The id of a node's history; 0 if the ledger was never restored and no node continued alone."""
    return status.header.history if status.header else 0


def has_other_history(status: NodeStatus, reference: NodeStatus) -> bool:
    """Whether a node belongs to another cluster or history than the reference.

    A node whose ledger is empty, or that follows the reference's leader, does not count, because it will catch up.
    """
    if status.cluster_id != reference.cluster_id:
        return True
    follows = bool(_get_leader(status)) and _get_leader(status) == _get_leader(reference)
    has_ledgers = status.revision > 0 and reference.revision > 0
    return get_history(status) != get_history(reference) and has_ledgers and not follows


def get_staleness_bound(status: NodeStatus) -> timedelta | None:
    """The node's bound for keys without their own `max_staleness`; None if it does not report it."""
    value = status.settings.get(_STALENESS_BOUND, "")
    return timedelta(milliseconds=int(value)) if value.isdecimal() else None


def compute_time_left(status: NodeStatus) -> timedelta:
    """How long a node would still serve keys without a quorum; zero or less if it has stopped."""
    if status.header is None or status.header.staleness is None:
        return timedelta()
    return (get_staleness_bound(status) or timedelta(milliseconds=_DEFAULT_BOUND_MS)) - status.header.staleness


def holds_root(status: NodeStatus) -> bool:
    """Whether a node has the active root in memory."""
    root = status.active_root
    return root is not None and root.epoch in status.open_epochs


def count_used_epochs(status: NodeStatus) -> dict[int, int]:
    """The number of key versions under each root epoch that has some."""
    return {use.epoch: use.version_count for use in status.epoch_uses if use.version_count}


def list_holders(found: Survey, epoch: int) -> set[str]:
    """Returns the members that serve the key versions under an epoch.

    A serving member that did not respond to this client is assumed to be among them.
    """
    unreached = {member.id for member in found.members if member.serves and member.id not in found.statuses}
    running = {member.id for member in found.members if member.condition is Condition.UP}
    return unreached | {
        node
        for node, own in found.statuses.items()
        if node in running and epoch in own.open_epochs and not own.audit_refuses
    }


def _is_fresh(status: NodeStatus) -> bool:
    return has_quorum(status) or compute_time_left(status) > timedelta()


def _get_leader(status: NodeStatus) -> str:
    return status.header.leader_id if status.header else ""


def _rank(status: NodeStatus) -> tuple[int, bool, bool, bool, int, int]:
    """Ranks a status as a candidate for the reference; the highest wins.

    The newest history comes first. Within it the leader does, because only it knows how far the others are behind.
    """
    confirmed = has_quorum(status)
    leads = confirmed and status.role is Role.LEADER
    return get_history(status), confirmed, leads, status.revision > 0, status.term if leads else 0, status.revision


def _assess(
    member: Member, reference: NodeStatus, statuses: Mapping[str, NodeStatus], others: Mapping[str, NodeStatus]
) -> MemberState:
    has_log = any(each.acting_role for each in reference.members)
    voter = (member.acting_role if has_log else member.role) is MemberRole.VOTER
    votes = serves = False
    if (own := statuses.get(member.id)) is not None:
        lags = has_quorum(reference) and not has_quorum(own)
        condition = Condition.LAGGING if lags else Condition.UP
        votes = not (lags or is_superseded(own)) and all(each.code != "may-not-vote" for each in own.findings)
        serves = not lags and _is_fresh(own) and holds_root(own) and not own.audit_refuses
    elif member.id in others:
        condition = Condition.SEPARATE
    elif not _is_connected(member.id, reference, statuses):
        condition = Condition.DOWN if member.joined or voter else Condition.NOT_JOINED
    elif (member.behind or 0) > MAX_BEHIND:
        condition = Condition.LAGGING
    else:
        condition = Condition.UNREACHED
        votes = True
        serves = member.holds_root and _is_fresh(reference)
    site = "" if member.site_unknown else member.site
    return MemberState(member.id, site, voter, member.witness, condition, voter and votes, serves)


def _is_connected(node: str, reference: NodeStatus, statuses: Mapping[str, NodeStatus]) -> bool:
    """Whether the leader is connected to a node. If the leader did not respond, the other nodes' views count."""
    views = [reference] if reference.role is Role.LEADER else statuses.values()
    seen = [member for view in views for member in view.members if member.id == node]
    return any(member.connected for member in seen) and not any(member.silent for member in seen)
