"""Renders the configuration that enrolment hands to a new node."""

from typing import Any

import msgspec
import tomli_w

from qkms_node.config.inheritance import Inheritance, Origin, select_inherited, select_shared
from qkms_node.config.node import Config
from qkms_node.config.sections import Member, SiteLink
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.ledger.sites.topology import Topology
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore


class SharedConfig:
    """The configuration of new nodes, as far as the cluster knows it."""

    def __init__(self, config: Config, members: Members, store: LedgerStore) -> None:
        self._config = config
        self._members = members
        self._store = store

    def render_shared(self) -> str:
        """Returns the configuration that a new node shares with this one, as TOML."""
        with self._store.view() as state:
            members, topology = list(self._members.of(state).values()), self._members.topology(state)
        shared = select_shared(self._config)
        if topology.root_policy is not None:
            shared["root"]["policy"] = str(topology.root_policy)
        cluster = {"id": self._config.cluster.id, "joining": True, **_describe_cluster(members, topology)}
        return tomli_w.dumps({"cluster": cluster, **shared})

    def render_inherited(self, node_id: str) -> str:
        """Returns what a new node inherits, as TOML."""
        me = self._config.me
        origin = Origin(me.id, me.raft_address, me.rpc_address, me.witness)
        return tomli_w.dumps(msgspec.to_builtins(Inheritance(origin, select_inherited(self._config))))


def _describe_cluster(members: list[MemberRecord], topology: Topology) -> dict[str, Any]:
    """Returns the members and the declared topology. If nothing is declared, an older release can read it."""
    declaration = topology.declaration
    described: dict[str, Any] = {
        "members": [
            Member(
                id=m.node_id,
                raft_address=m.raft_address,
                rpc_address=m.rpc_address,
                sae_id=m.sae_id,
                site=topology.site_of[m.node_id] if topology.is_placed(m.node_id) else None,
                witness=m.node_id in topology.witnesses,
            )
            for m in members
        ]
    }
    if declaration.links is not None:
        described["links"] = [
            SiteLink(sites=link.sites, kmes=link.kmes, relays=link.relays) for link in declaration.links
        ]
    if declaration.preferred_site:
        described["preferred_site"] = declaration.preferred_site
    return dict(msgspec.to_builtins(described))
