"""The topology in effect: the operator's declaration, completed by what the nodes report about their KMEs.

Joining two nodes into a site lets the root pass between them without QKD, so every doubt separates them.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import combinations, count

from qkms.key_ids import BASIC_NAME
from qkms_node.ledger.members.cluster_version import SITES, cluster_version
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.sites.records import AttachmentRecord, DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.state import State

DECLARATION = "topology"
SITE_NAME = re.compile(BASIC_NAME)


@dataclass(frozen=True)
class Topology:
    """The sites and links in effect.

    Attributes:
        site_of: The site of every member, whether it is declared or discovered.
        custodians: The voters that hold roots, which are all but the witnesses.
    """

    site_of: Mapping[str, str]
    custodians: tuple[str, ...]
    declaration: DeclarationRecord
    attachments: Mapping[str, AttachmentRecord]

    @property
    def witnesses(self) -> tuple[str, ...]:
        """The members that never hold a root."""
        return self.declaration.witnesses

    @property
    def sites(self) -> dict[str, tuple[str, ...]]:
        """The members of each site, sorted. A declared site may have none."""
        names = sorted({*self.site_of.values(), *self.declaration.sites})
        return {name: tuple(sorted(n for n, site in self.site_of.items() if site == name)) for name in names}

    @property
    def configured_policies(self) -> dict[str, RootPolicy]:
        """The `root.policy` of each custodian that has reported it."""
        return {n: self.attachments[n].root_policy for n in self.custodians if n in self.attachments}

    @property
    def root_policy(self) -> RootPolicy | None:
        """The declared policy, or else the strictest configured one; None until a custodian has reported."""
        return self.declaration.root_policy or max(self.configured_policies.values(), default=None)

    @cached_property
    def links(self) -> tuple[LinkRecord, ...]:
        """The declared links, or else those that the KMEs at both ends have reported."""
        if self.declaration.links is not None:
            return self.declaration.links
        found = set()
        for one, other in combinations(sorted(self.attachments.values(), key=self._site_of_attachment), 2):
            a = one.node_id
            b = other.node_id
            if b in one.links and a in other.links and not self.share_site(a, b):
                found.add(((self.site_of[a], self.site_of[b]), (one.links[b], other.links[a])))
        return tuple(LinkRecord(*ends) for ends in sorted(found))

    def _site_of_attachment(self, attachment: AttachmentRecord) -> str:
        return self.site_of[attachment.node_id]

    def share_site(self, one: str, other: str) -> bool:
        """Whether both nodes are members in the same site."""
        return one in self.site_of and self.site_of[one] == self.site_of.get(other)

    def count_sites(self, nodes: Iterable[str]) -> int:
        """Returns the number of different sites that `nodes` are in. Nodes that are not members are ignored."""
        return len({self.site_of[node] for node in nodes if node in self.site_of})

    def knows_site(self, node: str) -> bool:
        """Whether the site of a node is declared or follows from its KME. Otherwise it is only a placeholder."""
        return self.is_placed(node) or (node in self.attachments and bool(self.attachments[node].kmes))

    def is_placed(self, node: str) -> bool:
        """Whether the site of a node is declared."""
        return node in self.declaration.sites.get(self.site_of.get(node, ""), ())

    def may_have_link(self, node: str, peer: str) -> bool:
        """Whether a QKD link between two members is declared or, without a declaration, possible."""
        if self.share_site(node, peer) or node in self.witnesses or peer in self.witnesses:
            return False
        return self.declaration.links is None or bool(self.find_declared_links(node, peer))

    def is_joined_by_detour(self, node: str, peer: str) -> bool:
        """Whether links join the sites of two members through other sites, but not directly."""
        ends = {self.site_of.get(node), self.site_of.get(peer)}
        links = [set(link.sites) for link in self.links]
        reached = {self.site_of.get(node)}
        while further := {site for link in links if link & reached for site in link} - reached:
            reached |= further
        return ends <= reached and ends not in links

    def find_declared_links(self, node: str, peer: str) -> dict[str, LinkRecord]:
        """Returns the declared links between the sites of two members, by the name of the KME at `node`'s end.

        A link counts only if each node has the KME at its end, or has not reported its KMEs yet.
        """
        here = self.site_of.get(node, "")
        there = self.site_of.get(peer, "")
        found = {}
        for link in self.declaration.links or ():
            kmes = dict(zip(link.sites, link.kmes, strict=True))
            if kmes.keys() == {here, there} and self._has(node, kmes[here]) and self._has(peer, kmes[there]):
                found[kmes[here]] = link
        return found

    def _has(self, node: str, kme: str) -> bool:
        return node not in self.attachments or kme in self.attachments[node].kmes


def has_sites(state: State) -> bool:
    """Whether the cluster version has sites. Before, a new root goes straight from the leader to each voter."""
    return cluster_version(state) >= SITES


def get_declaration(state: State) -> DeclarationRecord:
    """The recorded declaration; an empty one if there is none."""
    return state.declarations.get(DECLARATION) or DeclarationRecord()


def read_topology(state: State) -> Topology:
    """The topology that the ledger records."""
    return derive_topology(dict(state.members), get_declaration(state), dict(state.attachments))


def derive_topology(
    members: Mapping[str, MemberRecord], declaration: DeclarationRecord, reported: Mapping[str, AttachmentRecord]
) -> Topology:
    """Returns the topology, with a site for every member.

    A member is in the site that the operator has declared for it. Otherwise it joins the nodes that use the same
    KME, or else gets a site of its own.
    """
    attachments = {node: reported[node] for node in sorted(members) if node in reported}
    site_of = {node: site for site, nodes in declaration.sites.items() for node in nodes if node in members}
    for node in sorted(members.keys() - site_of.keys()):
        taken = {*site_of.values(), *declaration.sites}
        site_of[node] = _find_site(node, site_of, attachments) or _name_site(node, attachments, taken)
    voters = sorted(node for node, member in members.items() if member.role is MemberRole.VOTER)
    return Topology(site_of, tuple(n for n in voters if n not in declaration.witnesses), declaration, attachments)


def _find_site(node: str, site_of: Mapping[str, str], attachments: Mapping[str, AttachmentRecord]) -> str:
    """Returns the site whose nodes share a KME with `node`, or "" if there is any doubt.

    There is doubt if several sites qualify, or if a KME reports a QKD link between `node` and that site.
    """
    own = attachments.get(node)
    if own is None:
        return ""
    others = [attachments[other] for other in site_of if other in attachments]
    sites = {site_of[other.node_id] for other in others if own.all_identities & other.all_identities}
    linked = {site_of[other.node_id] for other in others if node in other.links or other.node_id in own.links}
    return sites.pop() if len(sites) == 1 and not sites & linked else ""


def _name_site(node: str, attachments: Mapping[str, AttachmentRecord], taken: set[str]) -> str:
    """A free name for the site of `node`: that of its KME, or its own."""
    kmes = attachments[node].kmes[:1] if node in attachments else ()
    for name in (*kmes, node):
        if SITE_NAME.fullmatch(name) and name not in taken:
            return name
    return next(name for number in count(2) if (name := f"site-{number}") not in taken)
