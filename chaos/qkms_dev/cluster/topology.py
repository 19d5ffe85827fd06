"""The topologies of development clusters: the default one, and that of a file without its addresses. Pure."""

import math
from itertools import combinations

from msgspec.structs import replace

from qkms.pki.development import TRUST_DOMAIN
from qkms_qkd.bb84.decoy import GYS
from qkms_qkd.plan.devices import Bb84
from qkms_qkd.plan.file import SiteSection
from qkms_qkd.topology.file import ClusterSection, KmeSection, LinkSection, NodeSection, TopologyFile

CLUSTER_ID = "dev"
HOST = "127.0.0.1"
_URL = f"https://{HOST}"

# The optics that the simulated KME has by default, with a QBER of 3.3% and 71 kbit/s over 25 km.
_METROPOLITAN = Bb84(
    pulse_rate_hz=1.0e8,
    block_s=math.inf,
    fibre_db_per_km=GYS.loss_db_per_km,
    detector_efficiency=GYS.receiver_efficiency,
    dark_counts=GYS.background_yield / 2,
    misalignment=GYS.misalignment,
    reconciliation=GYS.reconciliation,
)


def full_mesh(count: int) -> TopologyFile:
    """The default: `count` sites with a node and a KME each, and a link of 25 km between any two."""
    numbers = range(1, count + 1)
    return TopologyFile(
        cluster=ClusterSection(id=CLUSTER_ID, trust_domain=TRUST_DOMAIN),
        sites=[SiteSection(id=f"site-{n}") for n in numbers],
        nodes=[NodeSection(id=f"node-{n}", site=f"site-{n}", address=HOST) for n in numbers],
        kmes=[KmeSection(id=f"kme-{n}", site=f"site-{n}", url=_URL) for n in numbers],
        links=[
            LinkSection(kmes=(f"kme-{a}", f"kme-{b}"), km=25.0, margin_db=0.0, device="metropolitan")
            for a, b in combinations(numbers, 2)
        ],
        devices={"metropolitan": _METROPOLITAN},
    )


def localise(topology: TopologyFile) -> TopologyFile:
    """Drops all that refers to real machines: addresses, URLs, CAs, certificates, SAE ids and the trust domain.

    Members are built anew from the fields that are kept, so no other field can reach a configuration.
    """
    return replace(
        topology,
        cluster=replace(topology.cluster, trust_domain=TRUST_DOMAIN),
        nodes=[NodeSection(id=n.id, site=n.site, witness=n.witness, address=HOST) for n in topology.nodes],
        kmes=[KmeSection(id=k.id, site=k.site, protocol=k.protocol, url=_URL) for k in topology.kmes],
    )


def mesh_without_kmes(nodes: int) -> TopologyFile:
    """Nodes whose root travels under post-quantum cryptography alone."""
    mesh = full_mesh(nodes)
    return replace(mesh, cluster=replace(mesh.cluster, root_policy="pqc_only"), kmes=[], links=[])
