"""Converts the topology and the path of a root to and from protocol messages."""

from collections.abc import Sequence

from qkms.v1 import cluster_pb2 as pb
from qkms_node.api.convert import fields
from qkms_node.errors import InvalidField
from qkms_node.ledger.members.rules import MAX_MEMBERS
from qkms_node.ledger.roots.provenance import MAX_NAME
from qkms_node.ledger.roots.records import HopRecord, LinkEnds
from qkms_node.ledger.sites.records import DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.sites.rules import MAX_LINKS, MAX_SITES
from qkms_node.ledger.sites.topology import SITE_NAME, Topology

MAX_LINK_RELAYS = 16


def site_id(field: str, value: str) -> str:
    """Validates the name of a site."""
    if not SITE_NAME.fullmatch(value):
        rule = "a site is 1 to 63 of a-z 0-9 . _ - and begins and ends with a letter or digit"
        raise InvalidField(field, f"is {value[:80]!r}; {rule}")
    return value


def parse_declaration(message: pb.DeclaredTopology, revision: int) -> DeclarationRecord:
    """Checks the form of a declaration; the ledger checks that it fits the members. Raises InvalidField."""
    _limit("declared.sites", message.sites, MAX_SITES)
    _limit("declared.links", message.links, MAX_LINKS)
    if message.links and not message.links_declared:
        raise InvalidField("declared.links", "need links_declared")
    if message.root_policy not in (pb.ROOT_POLICY_UNSPECIFIED, *RootPolicy):
        raise InvalidField("declared.root_policy", f"is {message.root_policy}, which is no policy")
    sites: dict[str, tuple[str, ...]] = {}
    for i, site in enumerate(message.sites):
        at = f"declared.sites[{i}]"
        if site_id(f"{at}.id", site.id) in sites:
            raise InvalidField(f"{at}.id", f"repeats {site.id}")
        if site.kme_ids:
            raise InvalidField(f"{at}.kme_ids", "is output only; nodes name their KMEs in node.toml")
        _limit(f"{at}.node_ids", site.node_ids, MAX_MEMBERS)
        sites[site.id] = tuple(sorted(fields.node_id(f"{at}.node_ids", node) for node in site.node_ids))
    links = tuple(_parse_link(f"declared.links[{i}]", link) for i, link in enumerate(message.links))
    return DeclarationRecord(
        sites=sites,
        links=links if message.links_declared else None,
        preferred_site=message.preferred_site and site_id("declared.preferred_site", message.preferred_site),
        root_policy=RootPolicy(message.root_policy) if message.root_policy else None,
        revision=revision,
    )


def _parse_link(at: str, link: pb.SiteLink) -> LinkRecord:
    for field, ends in (("sites", link.sites), ("kme_ids", link.kme_ids)):
        if len(ends) != 2:
            raise InvalidField(f"{at}.{field}", f"has {len(ends)} entries; name both ends of the link")
    _limit(f"{at}.relays", link.relays, MAX_LINK_RELAYS)
    for field, names in (("kme_ids", link.kme_ids), ("relays", link.relays)):
        if not all(0 < len(name) <= MAX_NAME and name.isprintable() for name in names):
            raise InvalidField(f"{at}.{field}", f"must be names of 1 to {MAX_NAME} printable characters")
    one, other = (site_id(f"{at}.sites", site) for site in link.sites)
    return LinkRecord((one, other), (link.kme_ids[0], link.kme_ids[1]), tuple(sorted(set(link.relays))))


def _limit(field: str, entries: Sequence[object], maximum: int) -> None:
    if len(entries) > maximum:
        raise InvalidField(field, f"has {len(entries)} entries; the maximum is {maximum}")


def topology_message(topology: Topology) -> pb.Topology:
    """Converts the topology in effect."""
    declaration = topology.declaration
    attachments = topology.attachments
    return pb.Topology(
        sites=[
            pb.Site(
                id=site,
                node_ids=nodes,
                kme_ids=sorted({kme for node in nodes if node in attachments for kme in attachments[node].kmes}),
            )
            for site, nodes in topology.sites.items()
        ],
        links=map(_link_message, topology.links),
        root_policy=int(topology.root_policy or 0),  # type: ignore[arg-type]
        witnesses=topology.witnesses,
        declared=pb.DeclaredTopology(
            sites=[pb.Site(id=site, node_ids=nodes) for site, nodes in declaration.sites.items()],
            links_declared=declaration.links is not None,
            links=map(_link_message, declaration.links or ()),
            preferred_site=declaration.preferred_site,
            root_policy=int(declaration.root_policy or 0),  # type: ignore[arg-type]
        ),
        revision=declaration.revision,
    )


def _link_message(link: LinkRecord) -> pb.SiteLink:
    return pb.SiteLink(sites=link.sites, kme_ids=link.kmes, relays=link.relays)


def hop_message(hop: HopRecord) -> pb.RootHop:
    """Converts one hop of a root."""
    ends = hop.ends or LinkEnds("", "")
    return pb.RootHop(
        sender=hop.sender,
        receiver=hop.receiver,
        sender_site=hop.sender_site,
        receiver_site=hop.receiver_site,
        qkd_key_id=hop.qkd_key_id,
        source_kme_id=ends.source_kme,
        target_kme_id=ends.target_kme,
        qber=hop.qber,
        relays=hop.relays,
        declared_relays=ends.declared_relays,
        declared=hop.declared,
    )
