"""The cluster's members, for services: from the ledger, or from the configuration until the ledger has records.

The configured list bootstraps the cluster. The first leader records it in the ledger; from then on, the records
decide on every node, and the configured list is ignored.
"""

from qkms_node.config.node import Config
from qkms_node.config.sections import Member
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.state import State


class Members:
    """The members of this cluster, and this node among them. `remembered`: those of the member file."""

    def __init__(self, config: Config, remembered: tuple[Member, ...] = ()) -> None:
        self._node_id = config.node.id
        self._me = config.me
        self.remembered = remembered
        self.initial = () if config.cluster.joining else tuple(map(_record, config.cluster.members))
        self._seeds = {member.id: _record(member) for member in (*config.cluster.members, *remembered)}

    def of(self, state: State) -> dict[str, MemberRecord]:
        """Members by id."""
        return dict(sorted(state.members.items())) or {m.node_id: m for m in self.initial}

    def voters(self, state: State) -> tuple[str, ...]:
        """Ids of the members recorded as voters, sorted."""
        return tuple(sorted(m.node_id for m in self.of(state).values() if m.role is MemberRole.VOTER))

    def peers(self, state: State) -> dict[str, MemberRecord]:
        """All members but this node, by id. Without a ledger: all that it may need a QKD link to, to get one."""
        members = self.of(state) if state.members else self._seeds
        return {n: m for n, m in members.items() if n != self._node_id}

    def includes_me(self, state: State) -> bool:
        """Whether this node is a member, as far as it knows; a node that is still joining cannot tell."""
        return not state.members or self._node_id in state.members

    def sae_id(self, state: State) -> str:
        """This node's SAE id, which identifies it to its KME."""
        me = self.of(state).get(self._node_id)
        return me.sae_id if me is not None else self._me.sae_id


def _record(member: Member) -> MemberRecord:
    return MemberRecord(member.id, member.raft_address, member.rpc_address, member.sae_id, MemberRole.VOTER)
