"""Remembers what a member's successor needs to know: its settings and, once it is removed, its place.

Both exist from cluster version 8, so that a member can be replaced when it no longer responds.
"""

from msgspec import UNSET
from msgspec.structs import replace

from qkms_node.ledger.commands import AddMember, Outcome, ReportSettings
from qkms_node.ledger.members.cluster_version import RECOVERY, RELEASE_0_5, RELEASE_0_14, cluster_version
from qkms_node.ledger.members.records import FormerMemberRecord, MemberRecord, MemberRole, SettingsRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.sites.topology import read_topology
from qkms_node.ledger.state import Refusal, State

MAX_FORMER = 32
MAX_EARLIER_CAS = 100


@applies(ReportSettings)
def report_settings(state: State, command: ReportSettings) -> Outcome:
    """Records a member's settings, and keeps the CAs that it has held before."""
    if command.node_id not in state.members:
        raise Refusal("NOT_A_MEMBER", f"{command.node_id} is no member of this cluster", node_id=command.node_id)
    known = state.member_settings.get(command.node_id)
    settings = command.settings
    if cluster_version(state) >= RELEASE_0_14:
        earlier = tuple(each for each in (known.cas if known else ()) if each != settings.ca_key)
        settings = replace(settings, earlier_cas=earlier[-MAX_EARLIER_CAS:] or UNSET)
    if known == settings:
        return Outcome(state.revision, note="already reported")
    state.member_settings[command.node_id] = settings
    return Outcome(state.revision + 1, changed=True)


def check_predecessor(state: State, command: AddMember) -> None:
    """Refuses an AddMember whose `replaces` is invalid.

    The predecessor must be a current or former member. If the successor is a member already, it must be neither a
    voter nor the predecessor itself. Repeating an accepted command passes.
    """
    old = command.replaces
    known = state.members.get(command.node_id)
    if old is UNSET or (known is not None and known.replaces == old):
        return
    if old not in state.members and old not in state.former_members:
        raise Refusal("MEMBER_NOT_FOUND", f"{old} is not a member of this cluster", node_id=old)
    if known is not None and (known.role is MemberRole.VOTER or known.node_id == old):
        raise Refusal(
            "MEMBER_EXISTS", f"{known.node_id} is a member, and cannot replace {old}", node_id=known.node_id
        )


def forget_successors(state: State, node_id: str) -> None:
    """Clears `replaces` in the members that succeeded an earlier node with this id.

    Call it when a new member takes the id, so that this member does not appear to have been replaced.
    """
    for member in list(state.members.values()):
        if member.replaces == node_id:
            state.members[member.node_id] = replace(member, replaces=UNSET)


def remember(state: State, member: MemberRecord) -> None:
    """Records a member that is about to be removed, and forgets the oldest beyond MAX_FORMER."""
    node_id = member.node_id
    settings = state.member_settings.pop(member.node_id, None)
    is_abandoned_return = member.replaces == node_id and settings is None and node_id in state.former_members
    if cluster_version(state) < RECOVERY or is_abandoned_return:
        return
    former = _describe(state, member, settings, state.revision + 1)
    if cluster_version(state) >= RELEASE_0_5:
        alarms = tuple(alarm for _, alarm in sorted(state.link_alarms.items()) if alarm.node_id == node_id)
        former = replace(former, alarms=alarms or UNSET)
    state.former_members[node_id] = former
    if len(state.former_members) > MAX_FORMER:
        del state.former_members[min(state.former_members, key=lambda each: state.former_members[each].revision)]


def find_predecessor(state: State, member: MemberRecord) -> FormerMemberRecord | None:
    """Describes the member that `member` replaces, whether that has been removed or not."""
    old = member.replaces
    if old is UNSET:
        return None
    if old == member.node_id or old not in state.members:
        return state.former_members.get(old)
    return _describe(state, state.members[old], state.member_settings.get(old), 0)


def _describe(
    state: State, member: MemberRecord, settings: SettingsRecord | None, revision: int
) -> FormerMemberRecord:
    topology = read_topology(state)
    node_id = member.node_id
    site = topology.site_of[node_id] if topology.is_placed(node_id) else ""
    return FormerMemberRecord(member, site, node_id in topology.witnesses, settings, revision)
