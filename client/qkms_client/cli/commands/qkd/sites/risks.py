"""Predicts what a topology gives, and what a new declaration would put at risk. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import product

from qkms import sites as layout
from qkms_client.types import (
    DeclaredTopology,
    Grade,
    Member,
    MemberRole,
    NodeStatus,
    RootPolicy,
    Site,
    SiteLink,
    Topology,
)

_POLICIES: dict[RootPolicy, layout.Policy] = {RootPolicy.PQC_ONLY: "pqc_only", RootPolicy.PREFER_QKD: "prefer_qkd"}
_GRADES = (None, "PQC", "QKD_PQC")


def analyse(topology: Topology, status: NodeStatus) -> layout.Analysis:
    """Returns the root's grade and the effect of each failure. An unknown policy counts as require_qkd."""
    members = status.members
    has_qkd_root = status.active_root is not None and status.active_root.grade is not Grade.PQC
    voters = {member.id for member in members if member.role is MemberRole.VOTER}
    sites = [
        layout.Site(
            site.id,
            voters=[node for node in _list_holders(topology, site) if node in voters],
            learners=[node for node in _list_holders(topology, site) if node not in voters],
            witnesses=[node for node in site.node_ids if node in topology.witnesses and node in voters],
        )
        for site in topology.sites
    ]
    usable = [link for link in topology.links if not list_missing_kmes(topology, members, link)]
    links = [layout.Link((link.sites[0], link.sites[1])) for link in usable]
    return layout.analyse(
        sites, links, _POLICIES.get(topology.root_policy, "require_qkd"), has_qkd_root=has_qkd_root
    )


def list_missing_kmes(topology: Topology, members: Sequence[Member], link: SiteLink) -> list[str]:
    """The KMEs of a link that no node of their site has, although its nodes have joined."""
    joined = {member.id for member in members if member.joined}
    return [
        kme
        for name, kme in zip(link.sites, link.kme_ids, strict=True)
        for site in topology.sites
        if site.id == name and kme not in site.kme_ids and site.node_ids and joined >= {*site.node_ids}
    ]


def list_risks(topology: Topology, status: NodeStatus, declared: DeclaredTopology) -> Iterator[str]:
    """Yields each consequence of a new declaration that needs confirmation."""
    following = _predict(topology, declared)
    was = _locate(topology)
    for site in following.sites:
        holders = _list_holders(following, site)
        if len({was[node] for node in holders}) > 1:
            moved = [node for node in holders if was[node] != site.id]
            yield (
                f"the root would pass without QKD between {', '.join(moved)} (so far in site {was[moved[0]]}) and "
                f"{', '.join(node for node in holders if node not in moved)} (site {site.id}), so the network "
                "between them must be as trusted as a site"
            )
    before = analyse(topology, status)
    after = analyse(following, status)
    cut_off = _list_unreached(following, after) - _list_unreached(topology, before)
    lower = _GRADES.index(after.grade) < _GRADES.index(before.grade)
    if after.grade is None and lower and not after.unreachable:
        yield "all voters would be in one site, so under require_qkd the root could not be rotated"
    elif after.grade is None and (cut_off or lower):
        given = "" if following.root_policy else " if a voter has root.policy = require_qkd"
        yield f"the root could not reach {_name_gap(after)}, so it could not be rotated{given}"
    elif cut_off and after.grade == "PQC":
        yield f"a QKD root could not reach {_name_gap(after)}, so new roots would have grade PQC"
    elif cut_off:
        yield f"the root could not reach {_name_gap(after)}, so {', '.join(sorted(cut_off))} would get no new root"
    elif lower:
        yield "new roots would have grade PQC instead of QKD+PQC, which keys that require QKD refuse"
    elif (before.policy, after.policy) == ("require_qkd", "prefer_qkd"):
        yield "a new root could cross between sites with grade PQC while QKD fails"


def _name_gap(analysis: layout.Analysis) -> str:
    return f"{', '.join(analysis.unreachable)} from {', '.join(analysis.reached)}"


def _list_unreached(topology: Topology, analysis: layout.Analysis) -> set[str]:
    """The nodes that need QKD to get the root, and have no route."""
    if analysis.policy == "pqc_only":
        return set()
    unreached = [site for site in topology.sites if site.id in analysis.unreachable]
    return {node for site in unreached for node in _list_holders(topology, site)}


def _list_holders(topology: Topology, site: Site) -> list[str]:
    return [node for node in site.node_ids if node not in topology.witnesses]


def _locate(topology: Topology | DeclaredTopology) -> dict[str, str]:
    return {node: site.id for site in topology.sites for node in site.node_ids}


def _predict(topology: Topology, declared: DeclaredTopology) -> Topology:
    """The topology with a new declaration. A node that moves takes its site's KMEs and discovered links along."""
    was = _locate(topology)
    site_of = was | _locate(declared)
    kmes = {site.id: site.kme_ids for site in topology.sites}
    sites = []
    for name in sorted({*site_of.values(), *(site.id for site in declared.sites)}):
        nodes = tuple(node for node, site in site_of.items() if site == name)
        sites.append(Site(name, nodes, tuple(kme for node in nodes for kme in kmes[was[node]])))
    links = declared.links
    if links is None:
        heirs = {name: sorted({site_of[node] for node in was if was[node] == name}) for name in kmes}
        links = tuple(
            replace(link, sites=ends)
            for link in topology.links
            for ends in product(heirs[link.sites[0]], heirs[link.sites[1]])
            if ends[0] != ends[1]
        )
    same_policy = declared.root_policy is topology.declared.root_policy
    policy = topology.root_policy if same_policy else declared.root_policy
    return replace(topology, sites=tuple(sites), links=links, root_policy=policy, declared=declared)
