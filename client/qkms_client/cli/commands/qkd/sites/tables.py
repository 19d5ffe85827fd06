"""Formats the topology as text."""

from collections.abc import Sequence

from qkms.sites import format_analysis
from qkms_client.cli.commands.qkd.sites.risks import analyse, list_missing_kmes
from qkms_client.cli.printing.output import table
from qkms_client.types import Member, MemberRole, NodeStatus, Site, SiteLink, Topology

PREDICTION = "For a new root epoch, if each node has the KMEs of its site:"


def format_topology(topology: Topology, status: NodeStatus) -> str:
    """Sites, links and settings, and which failures the layout survives."""
    members = status.members
    learners = {member.id for member in members if member.role is MemberRole.LEARNER}
    sites = [_site_row(topology, site, learners) for site in topology.sites]
    links = [_link_row(topology, link, members) for link in topology.links]
    none = f"no QKD links are {'discovered' if topology.declared.links is None else 'declared'}"
    return "\n\n".join(
        (
            table(("site", "nodes", "witnesses", "KMEs", "source"), sites),
            table(("link", "KMEs", "relays", "source"), links) if links else none,
            f"{describe_policy(topology)}\npreferred site: {topology.declared.preferred_site or 'none'}",
            f"{PREDICTION}\n{format_analysis(analyse(topology, status))}",
        )
    )


def describe_policy(topology: Topology) -> str:
    """The root policy, and where it comes from."""
    if not topology.root_policy:
        return "root policy: unknown (no voter has reported its root.policy yet)"
    source = "declared" if topology.declared.root_policy else "from the nodes: the strictest of the voters"
    return f"root policy: {topology.root_policy.name.lower()} ({source})"


def _site_row(topology: Topology, site: Site, learners: set[str]) -> tuple[str, ...]:
    declared = next((one for one in topology.declared.sites if one.id == site.id), None)
    source = "discovered"
    if declared is not None:
        found = [node for node in site.node_ids if node not in declared.node_ids]
        source = f"declared; {', '.join(found)} discovered" if found else "declared"

    def name(*, witnesses: bool) -> str:
        nodes = [node for node in site.node_ids if (node in topology.witnesses) is witnesses]
        return ", ".join(f"{node} (learner)" if node in learners else node for node in nodes)

    return site.id, name(witnesses=False), name(witnesses=True), ", ".join(site.kme_ids), source


def _link_row(topology: Topology, link: SiteLink, members: Sequence[Member]) -> tuple[str, ...]:
    relays, source = ("unknown", "discovered") if topology.declared.links is None else ("none", "declared")
    if missing := list_missing_kmes(topology, members, link):
        source += f"; unused: no node has {' or '.join(missing)}"
    return " - ".join(link.sites), " - ".join(link.kme_ids), ", ".join(link.relays) or relays, source
