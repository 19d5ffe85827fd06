"""Derives the next step of a member's replacement from the members alone, so that anyone can resume it. Pure.

    add the successor -> it joins and gets the roots -> promote it -> remove the old member

The old member goes earlier if it is in the way: before the successor is added if that takes its id, an address
or its SAE id, which is allowed only while it is down; and before the promotion if it is one of nine voters.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import field, replace
from functools import partial

from qkms.addresses import check_member_addresses, is_host, is_same_address
from qkms.key_ids import BASIC_NAME
from qkms.sites import count_tolerated
from qkms_client.errors import InvalidField, MemberExists, MemberNotFound
from qkms_client.types import Member, MemberRole, RootPolicy
from qkms_client.types.frozen import frozen
from qkms_client.types.replacement import ReplacementAction as Action
from qkms_client.types.replacement import ReplacementStep

MAX_VOTERS = 9
SIGNING = "signing"
ENROLMENT = "enrolment"
KME = "kme"
_UNIQUE = ("id", "raft_address", "rpc_address", "sae_id")
_NAME = re.compile(BASIC_NAME)
_SAE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,127}")
_LABEL = r"[A-Za-z0-9_-]{1,63}"
_ADDRESS = re.compile(rf"(\[[0-9a-fA-F:.]+\]|{_LABEL}(\.{_LABEL})*\.?):(?P<port>[1-9][0-9]{{0,4}})")
_REMEDIES = {
    SIGNING: "qkms cert intermediate {new} --ca FOLDER",
    ENROLMENT: "add [enrol] to node.toml of {new}, and restart it",
}
"""Duties without which the cluster cannot grow again, and how the successor gets them."""


@frozen
class Request:
    """`new` is to replace `old`. Empty fields are those of `old`; `host` stands for its ports at that host."""

    old: str
    new: str
    host: str = ""
    raft_address: str = ""
    rpc_address: str = ""
    sae_id: str = ""
    site: str = ""


@frozen
class Membership:
    """The members and the removed ones, by id. `placed`: the members whose site is declared.

    `nodes`: those that the client can call.
    `root_policy`: the one in effect, if known.
    """

    members: Mapping[str, Member]
    former: Mapping[str, Member] = field(default_factory=dict)
    placed: Collection[str] = ()
    nodes: Collection[str] = ()
    root_policy: RootPolicy = RootPolicy.UNSPECIFIED


def plan_step(cluster: Membership, request: Request) -> ReplacementStep:
    """Returns the next step. Raises MemberNotFound and MemberExists if there can be none."""
    old = cluster.members.get(request.old)
    new = cluster.members.get(request.new)
    if request.old == request.new:
        old, new = (None, new) if new is not None and _is_own_successor(cluster, request, new) else (old, None)
    predecessor = old if old is not None and old.role else cluster.former.get(request.old, old)
    if predecessor is None:
        return _finish_unrecorded(request, new)
    _check_single_successor(cluster, request)
    if new is None:
        return _begin(cluster, request, old, predecessor)
    _check_successor(cluster, request, predecessor, new)
    return _continue(cluster, old, predecessor, new)


def _is_own_successor(cluster: Membership, request: Request, member: Member) -> bool:
    """Whether a member that keeps its id is the result of this request, rather than the node to replace.

    Other addresses begin another replacement, but only after the last one is complete. Otherwise two commands with
    different hosts would keep removing each other's successor.
    """
    wanted = _describe_successor(cluster, request, member)
    moves = (wanted.raft_address, wanted.rpc_address) != (member.raft_address, member.rpc_address)
    is_complete = member.joined and member.role >= cluster.former.get(member.id, member).role
    return member.replaces == member.id and not (moves and is_complete)


def _finish_unrecorded(request: Request, new: Member | None) -> ReplacementStep:
    """The cluster remembers only the latest removed members, and none from before 0.2.0."""
    if new is None or new.replaces not in ("", request.old) or not new.added_by:
        raise MemberNotFound(f"{request.old} is no member, and the cluster remembers none; use qkms cluster add")
    result = f"{request.old} is no member, and {new.id} is a {_name_role(new)}"
    return ReplacementStep(Action.DONE, result, new, is_recorded=False)


def _check_single_successor(cluster: Membership, request: Request) -> None:
    for other in cluster.members.values():
        if other.replaces == request.old and other.id not in (request.old, request.new):
            raise MemberExists(
                f"{other.id} already replaces {request.old}; to finish that, run qkms cluster replace "
                f"{request.old} {other.id}"
            )


def _check_successor(cluster: Membership, request: Request, old: Member, new: Member) -> None:
    """A mistyped id must not remove a voter without adding one."""
    if new.replaces not in ("", old.id) and new.role is not MemberRole.LEARNER:
        raise MemberExists(f"{new.id} has replaced {new.replaces}, so it cannot replace {old.id} too")
    if new.role is MemberRole.VOTER and not new.replaces:
        raise MemberExists(f"{new.id} is a voter already, so it cannot take the place of {old.id}")
    if new.role and new.witness != old.witness:
        raise MemberExists(f"{new.id} is a member, and only one of {old.id} and {new.id} is a witness")
    wanted = _describe_successor(cluster, request, old)
    for name in ("raft_address", "rpc_address", "sae_id", "site"):
        is_given = getattr(request, name) or (request.host and name.endswith("address"))
        if is_given and new.role and getattr(wanted, name) != getattr(new, name):
            raise MemberExists(
                f"{new.id} is a member with {name} {getattr(new, name)}, not {getattr(wanted, name)}"
            )


def _describe_successor(cluster: Membership, request: Request, old: Member) -> Member:
    def move(address: str) -> str:
        host = f"[{request.host.strip('[]')}]" if ":" in request.host else request.host
        return f"{host}:{address.rpartition(':')[2]}" if host else address

    is_member = old.id in cluster.members and bool(cluster.members[old.id].role)
    raft = request.raft_address or move(old.raft_address)
    rpc = request.rpc_address or move(old.rpc_address)
    goes_first = not is_member or old.id == request.new or raft == old.raft_address or rpc == old.rpc_address
    return Member(
        id=request.new,
        raft_address=raft,
        rpc_address=rpc,
        connected=False,
        sae_id=request.sae_id or (old.sae_id if goes_first and old.sae_id != old.id else request.new),
        site=request.site or (old.site if old.id in cluster.placed or old is cluster.former.get(old.id) else ""),
        witness=old.witness,
        replaces=old.id,
    )


def _begin(cluster: Membership, request: Request, old: Member | None, predecessor: Member) -> ReplacementStep:
    new = _describe_successor(cluster, request, predecessor)
    step = partial(ReplacementStep, successor=new, predecessor=predecessor)
    if old is not None and old.id != new.id and not (request.host or request.raft_address or request.rpc_address):
        raise InvalidField(f"{new.id} needs a host (--host), or its addresses (--raft-address, --rpc-address)")
    _check_free(cluster, new, predecessor)
    shared = next((name for name in _UNIQUE if getattr(new, name) == getattr(predecessor, name)), "")
    if old is not None and not old.role:
        return step(Action.WAIT, _add_trouble(f"{old.id} to be removed", old))
    if old is not None and shared and old.connected:
        raise MemberExists(
            f"{old.id} is running with the {shared} {getattr(old, shared)}; give its successor another one, or "
            f"stop {old.id} first"
        )
    warnings = list(_list_losses(cluster, old, predecessor, _expect(new, predecessor)))
    uses_kme = KME in predecessor.duties or predecessor.sae_id != predecessor.id
    if uses_kme and new.sae_id != predecessor.sae_id and not request.sae_id:
        warnings.append(
            f"{new.id} has the SAE id {new.sae_id}, not {predecessor.sae_id}: register it at the KMEs first, or "
            f"stop {request.old} and keep its id (qkms cluster replace {request.old} {request.old})"
        )
    if new.id == predecessor.id and new.rpc_address != predecessor.rpc_address:
        warnings.append(f"a profile that lists {new.id} keeps that address; change it to {new.rpc_address}")
    if old is not None and shared:
        if old.removal_risk:
            warnings.append(f"until {new.id} runs, {describe_removal_risk(old)}")
        warnings += [each for each in _list_downgrades(cluster, old, new) if each not in warnings]
        why = f"remove {old.id}, which is down, to free its {shared}"
        return step(Action.REMOVE, why, warnings=tuple(warnings))
    return step(Action.ADD, f"add {new.id} as a learner", warnings=tuple(warnings))


def _check_free(cluster: Membership, new: Member, old: Member) -> None:
    """Refuses now what the cluster would refuse later, perhaps after the old member is gone."""
    for name in (new.id, new.site or new.id):
        if not _NAME.fullmatch(name):
            raise InvalidField(f"{name!r} is not an id: 1 to 63 of a-z 0-9 . _ -")
    if not _SAE_ID.fullmatch(new.sae_id):
        raise InvalidField(f"{new.sae_id!r} is not an SAE id: 1 to 128 letters, digits and ._:@/-")
    for address in (new.raft_address, new.rpc_address):
        parsed = _ADDRESS.fullmatch(address)
        if parsed is None or int(parsed["port"]) > 65_535 or not is_host(parsed[1].strip("[]")):
            raise InvalidField(f"{address!r} is not HOST:PORT")
    try:
        check_member_addresses(new.raft_address, new.rpc_address)
    except ValueError as error:
        raise InvalidField(str(error)) from None
    for other in cluster.members.values():
        for name in _UNIQUE if other.id != old.id else ():
            value = getattr(new, name)
            addresses = (other.raft_address, other.rpc_address) if name.endswith("address") else ()
            known = filter(None, addresses)  # A member that is being removed may have none.
            if value == getattr(other, name) or any(is_same_address(value, each) for each in known):
                raise MemberExists(f"{name} {value} is that of {other.id}")


def _continue(cluster: Membership, old: Member | None, predecessor: Member, new: Member) -> ReplacementStep:
    step = partial(ReplacementStep, successor=new, predecessor=predecessor)
    if not new.role:
        return step(Action.WAIT, _add_trouble(f"the earlier {new.id} to be removed", new))
    if new.replaces != predecessor.id:
        return step(Action.ADD, f"make the learner {new.id} the successor", successor=replace(new, site=""))
    if obstacle := _find_obstacle(cluster, new):
        return step(Action.WAIT, _add_trouble(obstacle, new))
    if old is not None and old.role and (obstacle := _find_last_duty(cluster, old, new) or _find_gap(old)):
        return step(Action.WAIT, obstacle)
    must_promote = predecessor.role is MemberRole.VOTER and new.role is MemberRole.LEARNER
    if old is not None and not old.role:
        return step(Action.WAIT, _add_trouble(f"{old.id} to be removed", old))
    losses = tuple(_list_losses(cluster, old, predecessor, new))
    if must_promote and (old is None or not _must_make_room(cluster, old)):
        return step(Action.PROMOTE, f"promote {new.id}", warnings=losses)
    if new.acting_role is not new.role:
        return step(Action.WAIT, _add_trouble(f"{new.id} to become a voter", new))
    if old is None:
        lacking = [duty for duty in predecessor.duties if duty not in new.duties]
        warnings = [_describe_lacking(duty, predecessor, new) for duty in lacking]
        if SIGNING in predecessor.duties and not predecessor.revokes_ca:
            warnings.append(describe_retired_signer(predecessor.id))
        became = "is back" if new.id == predecessor.id else f"has replaced {predecessor.id}"
        result = f"{new.id} {became}, as a {_name_role(new)}"
        return step(Action.DONE, result, warnings=tuple(warnings))
    voters = [m for m in cluster.members.values() if m.role is MemberRole.VOTER and m.id != old.id]
    if sum(m.connected for m in voters) <= len(voters) // 2:
        down = ", ".join(m.id for m in voters if not m.connected)
        return step(Action.WAIT, f"one of {down} to return: without {old.id}, no majority would run")
    return step(Action.REMOVE, f"remove {old.id}", warnings=losses)


def _find_obstacle(cluster: Membership, new: Member) -> str:
    """What keeps the successor from doing a member's work."""
    if not new.joined or not new.seal_mode:
        return f"{new.id} to join and start"
    if not (new.connected and new.acting_role):
        again = f"; if it is lost again, run qkms cluster remove {new.id} && this command, in one line"
        return f"{new.id} to connect{again if new.replaces == new.id else ''}"
    running = [member for member in cluster.members.values() if member.connected]
    lacks_root = not new.holds_root and any(member.holds_root for member in cluster.members.values())
    lacks_epochs = {epoch for member in running for epoch in member.epochs} - set(new.epochs)
    if not new.witness and new.holds_root and lacks_epochs:
        return f"{new.id} to get the root of epoch {min(lacks_epochs)} too; if this lasts, qkms status says why"
    if not new.witness and (lacks_root or lacks_epochs):
        ways = (
            f"its KME knows the SAE id {new.sae_id} (qkms links)" if KME in new.duties else "a member reaches it"
        )
        return f"{new.id} to get the root; check that it is unsealed, and that {ways}"
    return ""


def _find_last_duty(cluster: Membership, old: Member, new: Member) -> str:
    """What only `old` can do, and the cluster needs."""
    others = [member for member in cluster.members.values() if member.connected and member.id != old.id]
    for duty, remedy in _REMEDIES.items():
        if old.connected and duty in old.duties and not any(duty in member.duties for member in others):
            return f"{new.id} to take over {duty}, which only {old.id} does: {remedy.format(new=new.id)}"
    if cluster.nodes and set(cluster.nodes) <= {old.id}:
        return f"this client to reach {new.id}; if the profile pins its [endpoints], add it there"
    return ""


def _find_gap(old: Member) -> str:
    """What would keep the root that `old` knows from being replaced."""
    if not old.removal_risk:
        return ""
    return f"a route for the next root: {old.removal_risk}; to go on anyway, run qkms cluster remove {old.id}"


def _must_make_room(cluster: Membership, old: Member) -> bool:
    voters = sum(member.role is MemberRole.VOTER for member in cluster.members.values())
    return old.role is MemberRole.VOTER and voters >= MAX_VOTERS


def _expect(new: Member, old: Member) -> Member:
    """The successor as it will be. Without a declaration, it is in the site of the KME that it inherits."""
    site = new.site or (old.site if KME in old.duties else new.id)
    return replace(new, connected=True, holds_root=not new.witness, site=site, role=MemberRole.LEARNER)


def _list_losses(cluster: Membership, old: Member | None, predecessor: Member, new: Member) -> Iterator[str]:
    """Yields how the remaining steps lower the failures that the cluster can take."""
    if old is None:
        return
    if new.role is MemberRole.LEARNER and _must_make_room(cluster, old):
        yield from _list_downgrades(cluster, old, new)
    rest = [member for member in cluster.members.values() if member.role and member.id not in (old.id, new.id)]
    promoted = replace(new, role=max(new.role, predecessor.role))
    before = _count_failures([*rest, old])
    after = _count_failures([*rest, promoted])
    is_in_the_way = new.role is MemberRole.LEARNER and _must_make_room(cluster, old)
    between = _count_failures([*rest, new] if is_in_the_way else [*rest, old, promoted])
    moment = f"until {new.id} is promoted" if is_in_the_way else f"while both {old.id} and {new.id} vote"
    for kind in before:
        if after[kind] < before[kind]:
            yield f"afterwards, the cluster can take {after[kind]} instead of {before[kind]} {kind} failures"
        elif between[kind] < before[kind]:
            yield f"{moment}, the cluster can take {between[kind]} instead of {before[kind]} {kind} failures"


def _list_downgrades(cluster: Membership, old: Member, new: Member) -> Iterator[str]:
    """Warns if `old` goes before `new` votes, and QKD has no second site meanwhile."""
    voters = [m for m in cluster.members.values() if m.role is MemberRole.VOTER and not m.witness]
    left = {member.site or member.id for member in voters if member.id != old.id}
    is_last = old in voters and KME in old.duties and len(left) == 1 and old.site not in left
    if is_last and cluster.root_policy is RootPolicy.PREFER_QKD:
        yield (
            f"until {new.id} is promoted, all voters that hold the root are in one site, so under prefer_qkd the "
            "next root has grade PQC, as do the key versions that are made or imported under it; to avoid that, "
            "first run qkms root policy require_qkd"
        )


def _count_failures(members: Iterable[Member]) -> dict[str, int]:
    nodes = list(members)
    voters = {member.id for member in nodes if member.role is MemberRole.VOTER}
    running = {member.id for member in nodes if member.connected}
    serving = {member.id for member in nodes if member.connected and member.holds_root}
    sites: dict[str, set[str]] = {}
    for member in nodes:
        sites.setdefault(member.site or member.id, set()).add(member.id)
    groups = {"node": [{member.id} for member in nodes], "site": list(sites.values())}
    return {kind: count_tolerated(each, voters, voters & running, serving) for kind, each in groups.items()}


def describe_removal_risk(member: Member) -> str:
    """Warns that no root with QKD could follow the removal of a member."""
    return (
        f"the root that {member.id} knows would stay in use for new key versions, or under prefer_qkd be replaced "
        f"by one without QKD: {member.removal_risk}"
    )


def describe_retired_signer(node_id: str) -> str:
    """Warns that a removed member may still have the key of a CA."""
    return (
        f"the removed {node_id} could sign certificates, and the cluster could not revoke its CA; unless its "
        "disk is erased, revoke that yourself (docs/operate/certificates.md#a-compromised-signing-node)"
    )


def _describe_lacking(duty: str, old: Member, new: Member) -> str:
    remedy = _REMEDIES.get(duty, "see docs/operate/members.md").format(new=new.id)
    return f"{new.id} lacks the duty {duty}, which {old.id} had: {remedy}"


def _add_trouble(text: str, member: Member) -> str:
    return f"{text} ({member.trouble})" if member.trouble else text


def _name_role(member: Member) -> str:
    return "witness" if member.witness and member.role is MemberRole.VOTER else member.role.name.lower()
