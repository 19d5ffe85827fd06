"""What a seed draws for its QKD network, and the settings of KMEs and nodes that follow from it. Pure."""

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from itertools import combinations, pairwise
from pathlib import Path
from typing import Literal

from qkms_chaos.simulation.cluster.sites import Sites
from qkms_node.config.partners import PartnerSection
from qkms_node.config.qkd import KmeSection, PrefetchSection, QkdSection
from qkms_node.config.telemetry import TelemetrySection
from qkms_qkd.kme.config.network_file import NetworkFile, RelayingSection, SiteLinkSection, SiteSection
from qkms_qkd.kme.config.settings import KeysSection, TlsSection

KEY_BITS = 256
BLOCK_S = 2.0
"""One block fills an empty store."""
_MIN_STORED = 10
"""More than `zero_count.FEW`, so that nodes believe a count of 0."""
_MIN_STORED_SHARED = 40
_KEYS_PER_PAIR = 4
_PREFETCHED = 2
PARTNER = "bank"
SHARED_KEY = "shared"
PARTNERS_SITES = Sites({"ours": "ours", "theirs": "theirs"}, (("ours", "theirs"),), declared="none")
"""The two ends of the link to that partner, each with its own KME."""


@dataclass(frozen=True)
class QkdPlan:
    """The shape of the network, and how its KMEs deviate from `qkms-kme`."""

    topology: Literal["mesh", "chain", "ring"] = "mesh"
    """Of a cluster without `Sites`, where each node is a site. The KMEs of a chain or ring relay keys."""
    disjoint_routes: int = 1
    protocol: Literal["etsi014", "skip"] = "etsi014"
    prefetch: bool = False
    take_turns: bool = False
    spent_status: int = 400
    """The HTTP status for a key that was collected before."""
    key_count: Literal["true", "absent", "zero", "uncollected"] = "true"
    """What the status says about the stored keys. Seeds do not draw "uncollected"."""
    extensions: bool = False
    """Whether KMEs add the ages of keys and the figures of links to the standard's responses."""
    reports_qber: bool = True
    """Whether nodes get the figures of links. Without `extensions`, they read them from a separate gauge."""
    vendor_errors: bool = False
    """Refusals have a vendor's words and lack our stable codes."""
    delay_s: float = 0.0
    """The longest time that a KME takes for a response to its node."""
    kmes_per_site: Literal[1, 2] = 1
    """Second KMEs form a network of their own. Nodes prefer the first; seeds draw no second."""
    secret_bps: float = 0.0
    """The rate of slow links, whose stores are empty when the nodes start. Seeds draw none."""
    look_alike: bool = False
    """All KMEs have one certificate and id, as if every node had the same URL. Seeds draw none."""

    def __post_init__(self) -> None:
        if self.protocol == "skip" and self.topology != "mesh":
            raise ValueError("SKIP delivers no relayed keys, so it needs a mesh")
        if self.disjoint_routes > (2 if self.topology == "ring" else 1):
            raise ValueError(f"a {self.topology} has no {self.disjoint_routes} disjoint routes")

    def describe(self) -> str:
        """Returns topology and protocol, and the other fields that differ from their defaults."""
        changed = [
            f"{field.name}={getattr(self, field.name)}"
            for field in fields(self)
            if field.name not in ("topology", "protocol") and getattr(self, field.name) != field.default
        ]
        return " ".join([self.topology, self.protocol, *changed])


def draw_qkd_plan(rng: random.Random) -> QkdPlan:
    """Draws a plan whose healthy network has keys for every pair of nodes."""
    topologies: list[Literal["mesh", "chain", "ring"]] = ["mesh", "mesh", "chain", "ring"]
    counts: list[Literal["true", "absent", "zero"]] = ["true", "true", "true", "absent", "zero"]
    topology = rng.choice(topologies)
    return QkdPlan(
        topology=topology,
        disjoint_routes=rng.choice([1, 2]) if topology == "ring" else 1,
        protocol="skip" if topology == "mesh" and rng.random() < 0.3 else "etsi014",
        prefetch=rng.random() < 0.3,
        take_turns=rng.random() < 0.15,
        spent_status=rng.choice([400, 400, 401, 500]),
        key_count=rng.choice(counts),
        reports_qber=rng.random() < 0.7,
        vendor_errors=rng.random() < 0.3,
        delay_s=rng.choice([0.0, 0.0, 0.05, 0.5]),
    )


def place_apart(plan: QkdPlan, nodes: Sequence[str]) -> Sites:
    """Returns a site for each node, with the links of `plan.topology` and nothing declared."""
    is_mesh = plan.topology == "mesh"
    links = list(combinations(nodes, 2) if is_mesh else pairwise(nodes))
    if plan.topology == "ring" and len(nodes) > 2:
        links.append((nodes[-1], nodes[0]))
    return Sites({node: node for node in nodes}, tuple(links), declared="none", relaying=not is_mesh)


def name_kme(sites: Sites, site: str, towards: str = "", rank: int = 0) -> str:
    """Returns the id of a site's KME for its link to `towards`. It is also the name of host and process."""
    return f"kme-{site}{f'-{towards}' * sites.kme_per_link}{'b' * rank}"


def list_kmes(sites: Sites, site: str, rank: int = 0) -> list[str]:
    """Returns the ids of a site's KMEs, or with rank 1 of its second ones."""
    ends = sites.list_neighbours(site) if sites.kme_per_link else [""]
    return [name_kme(sites, site, towards, rank) for towards in ends]


def list_node_kmes(sites: Sites, node: str, rank: int = 0) -> list[str]:
    """Returns the ids of the KMEs that serve a node."""
    return [] if node in sites.witnesses else list_kmes(sites, sites.site_of[node], rank)


def build_network_files(plan: QkdPlan, sites: Sites, rank: int) -> list[NetworkFile]:
    """Returns the configuration of all KMEs of one rank. Nothing listens on its addresses or opens its paths."""
    if not sites.kme_per_link:
        kmes = {site: name_kme(sites, site, rank=rank) for site in sites.names}
        return [_build_network_file(plan, sites, kmes)]
    return [
        _build_network_file(plan, sites, {a: name_kme(sites, a, b, rank), b: name_kme(sites, b, a, rank)})
        for a, b in sites.links
    ]


def _build_network_file(plan: QkdPlan, sites: Sites, kmes: Mapping[str, str]) -> NetworkFile:
    """`kmes`: by site, the KMEs that form the network."""
    keys_per_pair = _KEYS_PER_PAIR + (2 * _PREFETCHED if plan.prefetch else 0)
    stored = max(
        _MIN_STORED_SHARED if sites.relaying else _MIN_STORED, keys_per_pair * _count_sharing_pairs(plan, sites)
    )
    rate_bps = plan.secret_bps or (stored + 1) * KEY_BITS / BLOCK_S
    return NetworkFile(
        data_dir="{site}",
        tls=TlsSection(ca="unused", certificate="unused", private_key="unused"),
        sites=[
            SiteSection(id=kme, listen=f"{kme}:1", link_listen=f"{kme}:2", saes=sites.list_holders(site))
            for site, kme in kmes.items()
        ],
        links=[
            SiteLinkSection(
                sites=(kmes[a], kmes[b]),
                length_km=25,
                pulse_rate_hz=1,
                block_s=BLOCK_S,
                model="given",
                secret_bps=rate_bps,
                qber=0.02,
            )
            for a, b in sites.links
            if a in kmes and b in kmes
        ],
        keys=KeysSection(size_bits=KEY_BITS, max_stored=stored, extensions="all" if plan.extensions else "none"),
        relaying=RelayingSection(disjoint_routes=plan.disjoint_routes, max_relays=max(1, len(kmes) - 2))
        if sites.relaying
        else None,
    )


def _count_sharing_pairs(plan: QkdPlan, sites: Sites) -> int:
    """The most pairs of nodes that use one link. Each gets only an equal part of its store."""
    if not sites.relaying:
        return max((len(sites.list_holders(a)) * len(sites.list_holders(b)) for a, b in sites.links), default=1)
    size = len(sites.site_of)
    return size * (size - 3) // 2 + 1 if plan.disjoint_routes > 1 else size * size // 4


def build_url(kme: str, node: str) -> str:
    """Returns the URL at which a node reaches a KME. Without TLS, it is what tells the KME who calls."""
    return f"https://{kme}.{node}"


def build_telemetry(plan: QkdPlan, kme: str, node: str, peers: Sequence[str]) -> tuple[TelemetrySection, ...]:
    """Returns the sections with which a node reads the gauges of a KME; none if the plan has no gauges."""
    if plan.extensions or not plan.reports_qber:
        return ()
    return tuple(
        TelemetrySection(
            peers=(peer,),
            url=f"{build_url(kme, node)}/gauge/{peer}",
            qber="/qber",
            key_rate="/skr_bps",
            state="/link_state",
            up=("up",),
        )
        for peer in peers
    )


def build_section(plan: QkdPlan, sites: Sites, node: str, ca: Path) -> QkdSection | None:
    """Returns [qkd] of a node; None if it has no KME. Larger networks poll less often, to save CPU time."""
    kmes = tuple(
        KmeSection(
            kme_id=kme,
            priority=rank,
            kme_url=build_url(kme, node),
            protocol=plan.protocol,
            ca=ca,
            take_turns=plan.take_turns,
            telemetry=build_telemetry(plan, kme, node, [peer for peer in sites.site_of if peer != node]),
        )
        for rank in range(plan.kmes_per_site)
        for kme in list_node_kmes(sites, node, rank)
    )
    section = QkdSection(
        kmes=kmes,
        allow_relays=sites.relaying,
        poll_ms=max(2_000, 1_000 * len(sites.names)),
        prefetch=PrefetchSection(low=1, high=_PREFETCHED) if plan.prefetch else None,
    )
    return section if kmes else None


def build_partner_section(plan: QkdPlan) -> PartnerSection:
    """Returns [[partners]] for the cluster's end of the partner's link."""
    kme = name_kme(PARTNERS_SITES, "ours")
    return PartnerSection(
        id=PARTNER,
        sae_id="theirs",
        local_sae_id="ours",
        protocol=plan.protocol,
        kme_id=kme,
        kme_url=build_url(kme, "ours"),
        telemetry=build_telemetry(plan, kme, "ours", ["theirs"]),
    )
