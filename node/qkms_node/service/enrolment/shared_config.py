"""Renders the configuration that enrolment hands to a new node."""

import tomllib
from typing import Any

import msgspec
import tomli_w

from qkms_node.config.inheritance import Inheritance, Origin, select_inherited, select_shared
from qkms_node.config.node import Config
from qkms_node.config.sections import Member, SiteLink
from qkms_node.ledger.members.records import MemberRecord
from qkms_node.ledger.members.succession import find_predecessor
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
            members = list(self._members.of(state).values())
            topology = self._members.topology(state)
        shared = select_shared(self._config)
        if topology.root_policy is not None:
            shared["root"]["policy"] = str(topology.root_policy)
        cluster = {"id": self._config.cluster.id, "joining": True, **_describe_cluster(members, topology)}
        return tomli_w.dumps({"cluster": cluster, **shared})

    def render_inherited(self, node_id: str) -> str:
        """Returns what a new node inherits, as TOML: from its predecessor, or else from this node.

        What a witness has reported goes only to a witness.
        """
        with self._store.view() as state:
            topology = self._members.topology(state)
            member = state.members.get(node_id)
            old = find_predecessor(state, member) if member else None
            reported = {n: each for n, each in state.member_settings.items() if n not in topology.witnesses}
        if old is not None and old.witness and node_id not in topology.witnesses:
            old = None
        if old is not None and old.settings is not None and old.settings.inherited:
            site = topology.site_of[node_id] if topology.is_placed(node_id) else ""
            # Without a declaration, the site is that of the KME. Declaring OLD's site places both nodes.
            origin = _describe_origin(old.member, witness=old.witness, same_site=site == old.site)
            settings = tomllib.loads(old.settings.inherited)
        else:
            own = self._config.me
            origin = Origin(own.id, own.raft_address, own.rpc_address)
            settings = select_inherited(self._config)
        replaces = (member.replaces or "") if member else ""
        seal_modes = tuple(sorted({each.seal_mode for each in reported.values()}))
        return tomli_w.dumps(msgspec.to_builtins(Inheritance(origin, settings, replaces, seal_modes)))


def _describe_origin(member: MemberRecord, *, witness: bool = False, same_site: bool = False) -> Origin:
    return Origin(member.node_id, member.raft_address, member.rpc_address, witness, same_site)


def _describe_cluster(members: list[MemberRecord], topology: Topology) -> dict[str, Any]:
    """Returns the members and the declared topology."""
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
