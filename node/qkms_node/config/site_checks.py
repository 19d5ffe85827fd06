"""Analyses the sites and links that a configuration declares, and finds links that this node cannot use."""

from collections.abc import Iterator
from itertools import combinations

from qkms.sites import Analysis, Link, Site, analyse, describe_grade, format_analysis
from qkms_node.config.node import Config
from qkms_node.config.sections import SiteLink


def describe_layout(config: Config) -> str:
    """Returns the root's grade and the effect of each failure; empty unless the file places every member."""
    analysis = _analyse_layout(config)
    if analysis is None:
        return ""
    assumed = ", assuming a link between any two sites" if config.cluster.links is None else ""
    return (
        f"\nAs this file declares it{assumed} (qkms sites shows the running cluster):\n{format_analysis(analysis)}"
    )


def find_site_warnings(config: Config) -> Iterator[str]:
    """Yields each reason why the root may not arrive. Never an error, because the ledger may have moved on."""
    if config.root.policy == "pqc_only" or config.me.witness:
        return
    own = [kme.kme_id for kme in config.qkd.sources] if config.qkd is not None else []
    me = config.me
    sites = [member.site for member in config.cluster.members if not member.witness]
    if not own and me.site is not None and sites.count(me.site) == 1 and len(sites) > 1:
        yield f"qkd: {me.id} is alone in site {me.site}, and needs a KME to receive a root of grade QKD_PQC"
    for i, link in enumerate(config.cluster.links or ()):
        kme = dict(zip(link.sites, link.kmes, strict=True)).get(me.site or "")
        name = f"the link {' - '.join(link.sites)}"
        if kme is not None and kme not in own:
            yield (
                f"cluster.links[{i}].kmes: this node cannot use {name}, because it has no KME {kme} "
                f"(it has {', '.join(own) or 'none'}); add it to [[qkd.kmes]], or correct the name"
            )
        if _is_refused(config, link):
            yield f"cluster.links[{i}].relays: this node refuses the keys of {name}; see qkd.allow_relays"
    analysis = _analyse_layout(config)
    if analysis is not None and analysis.unreachable:
        yield f"cluster.links: {describe_grade(analysis)} Add a link, or make the nodes there witnesses"


def _analyse_layout(config: Config) -> Analysis | None:
    cluster = config.cluster
    if cluster.joining or not all(member.site or member.witness for member in cluster.members):
        return None
    placed = [(member.site or member.id, member) for member in cluster.members]
    sites = [
        Site(
            name,
            voters=[member.id for site, member in placed if site == name and not member.witness],
            witnesses=[member.id for site, member in placed if site == name and member.witness],
        )
        for name in dict.fromkeys(site for site, _ in placed)
    ]
    if cluster.links is None:
        links = [Link(pair) for pair in combinations([site.id for site in sites if site.voters], 2)]
    else:
        links = [Link(link.sites) for link in cluster.links if not _is_refused(config, link)]
    return analyse(sites, links, config.root.policy)


def _is_refused(config: Config, link: SiteLink) -> bool:
    """Whether this node is at an end of the link, and refuses its relays."""
    refuses = config.qkd is not None and not config.qkd.allow_relays
    return bool(link.relays) and refuses and config.me.site in link.sites
