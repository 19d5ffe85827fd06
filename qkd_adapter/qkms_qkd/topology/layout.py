"""Analyses the sites and links of a topology as its nodes would use them. Pure."""

from collections.abc import Collection, Iterator

from qkms.sites import Analysis, Link, Site, analyse
from qkms_qkd.topology.addresses import is_local, parse_kme_url, parse_node_address
from qkms_qkd.topology.file import LinkSection, TopologyFile


def analyse_topology(topology: TopologyFile, keyless: Collection[frozenset[str]] = ()) -> Analysis:
    """Returns the root's grade and the effect of each failure.

    `keyless` has the fibres that yield no key, each as the pair of its KMEs.
    """
    sites = [
        Site(
            site.id,
            voters=[node.id for node in topology.list_holders(site.id)],
            witnesses=[node.id for node in topology.nodes if node.site == site.id and node.witness],
        )
        for site in topology.sites
    ]
    links = [
        build_link(topology, link)
        for link in list_usable_links(topology)
        if not any(hop in keyless for hop in link.hops)
    ]
    return analyse(sites, links, topology.cluster.root_policy)


def list_usable_links(topology: TopologyFile) -> list[LinkSection]:
    """The links whose keys nodes accept."""
    return [link for link in topology.cluster_links if topology.cluster.allow_relays or not link.relays]


def build_link(topology: TopologyFile, link: LinkSection) -> Link:
    """Converts a link between KMEs to one between sites, with its relays' sites if the file describes them."""
    through = [topology.get_kme(relay).site for relay in link.relays] if link.km is None else []
    return Link(topology.find_sites(link), through)


def find_shared_kmes(topology: TopologyFile) -> Iterator[tuple[str, str]]:
    """Yields the field and problem of each link that has one server at both ends, unless that is allowed."""
    if topology.cluster.allow_shared_kme or topology.cluster.root_policy == "pqc_only":
        return
    is_one_machine = all(is_local(parse_node_address(node.address)[0]) for node in topology.nodes)
    for link in topology.cluster_links:
        (host, port), other = (parse_kme_url(topology.get_kme(name).url) for name in link.kmes)
        if (host, port) == other and (is_one_machine or not is_local(host)):  # each machine has its own loopback
            why = f"{' and '.join(link.kmes)} are both at {host}, port {port}, so their keys cross no QKD link"
            remedy = (
                "correct their url, or set cluster.allow_shared_kme = true if each site reaches its own KME there"
            )
            yield f"links[{topology.links.index(link)}].kmes", f"{why}; {remedy}"


def explain_unused_links(topology: TopologyFile) -> Iterator[str]:
    """Yields why nodes do not use links that might join their sites, and what to change."""
    for i, link in enumerate(topology.links):
        if link in topology.cluster_links and link not in list_usable_links(topology):
            yield (
                f"links[{i}]: nodes refuse its keys, which {', '.join(link.relays)} can read; "
                "to trust relays, set cluster.allow_relays = true"
            )
    for i, kme in enumerate(topology.kmes):
        if not any(kme.id in link.kmes for link in topology.links):
            yield f"kmes[{i}]: no node uses {kme.id}, because it has no link"
        elif any(node.site == kme.site for node in topology.nodes) and not topology.list_holders(kme.site):
            yield f"kmes[{i}]: no node uses {kme.id}, because {kme.site} has only witnesses"
    declared = {site for link in topology.cluster_links for site in build_link(topology, link).through}
    for site in topology.sites:
        ends = [link for link in topology.fibres if site.id in topology.find_sites(link)]
        if len(ends) > 1 and not topology.list_holders(site.id) and site.id not in declared:
            yield (
                f"no node in {site.id} passes the root on; put one there, or declare a link with its KME in "
                "relays and set cluster.allow_relays = true"
            )
