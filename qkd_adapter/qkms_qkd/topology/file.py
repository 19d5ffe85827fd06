"""The sections of a topology file. Pure."""

from itertools import pairwise
from typing import Annotated, Any, Literal

import msgspec

from qkms_qkd.admission import MAX_STOCK_AGE_MS
from qkms_qkd.plan.devices import Device
from qkms_qkd.plan.file import LINK_KEYS_PER_DAY, ConsumerSection, LinkDevices, SiteSection

KME_FOLDER = "kmes"
"""In a cluster's folder: has a folder for each KME, with ca.pem, kme.pem and kme.key."""
SaeId = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]


class _Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    pass


class ClusterSection(_Section, frozen=True, kw_only=True):
    """[cluster]: settings of all nodes, and their demand for keys."""

    id: str = "qkms"
    """Name of the cluster: 1 to 63 of `a-z 0-9 . _ -`, like the names of sites and nodes."""
    trust_domain: str | None = None
    """SPIFFE trust domain. Default: the cluster's name."""
    root_policy: Literal["require_qkd", "prefer_qkd", "pqc_only"] = "require_qkd"
    """`root.policy` of every node."""
    preferred_site: str | None = None
    """Site in which the leader should be."""
    allow_relays: bool = False
    """Whether nodes use links that have `relays`."""
    allow_shared_kme: bool = False
    """Whether a link counts as QKD although both of its ends have the same URL, or the same certificate and id."""
    max_stock_age_ms: int = MAX_STOCK_AGE_MS
    """`qkd.max_stock_age_ms` of every node: how old the stored keys of a link that is down may be."""
    root_epochs_per_day: float = 1.0
    """For the planner: new root epochs per day."""
    link_keys_per_day: float = LINK_KEYS_PER_DAY
    """For the planner: new keys per day for both directions between two nodes (see `raft.link_rekey_ms`)."""


class NodeSection(_Section, frozen=True, kw_only=True):
    """[[nodes]]: a voter of the cluster. Unless it is a witness, it uses every KME of its site that has a link."""

    id: str
    """Name of the node."""
    site: str
    """Site of the node."""
    address: str
    """`HOST` or `HOST:PORT` for Raft; default port: 9101. The ports 100, 102 and 103 above it serve clients."""
    witness: bool = False
    """Whether the node only votes: it never holds a root, serves no keys and needs no KME."""
    sae_id: SaeId | None = None
    """Id that identifies the node to KMEs. Default: its name."""

    @property
    def sae(self) -> str:
        """The SAE id in effect."""
        return self.sae_id or self.id


class KmeSection(_Section, frozen=True, kw_only=True, omit_defaults=True):
    """[[kmes]]: a KME. Paths are relative to this file."""

    id: str
    """Name of the KME, like that of a site; it may also have capital letters."""
    site: str
    """Site of the KME."""
    url: str
    """`https://HOST[:PORT]` at which nodes reach the KME, and at which the simulated KME listens."""
    protocol: Literal["etsi014", "skip"] = "etsi014"
    """Protocol at `url`."""
    ca: str | None = None
    """CA that issued the certificate of a vendor's KME. Default: the cluster's CA issues one."""
    certificate: str | None = None
    """Certificate that a node presents to this KME; `{node}` stands for its name. Default: the node's own."""
    private_key: str | None = None
    """Private key of `certificate`, also with `{node}`."""
    kme_identity: str | None = None
    """Expected identity in the KME's certificate, as `qkd.kme_identity` of a node."""
    sae_ids: dict[str, SaeId] = {}
    """SAE ids by which this KME knows nodes of other sites, by node, where they differ from `sae_id`."""
    old_ciphers: bool = False
    """Also allows obsolete TLS ciphers."""
    require_hybrid: bool = False
    """Refuses a KME whose TLS lacks a post-quantum key exchange, such as X25519MLKEM768."""
    take_turns: bool | None = None
    """As `qkd.take_turns` of a node."""
    timeout_ms: Annotated[int, msgspec.Meta(ge=1, le=3_600_000)] | None = None
    """Timeout of a node's requests to this KME. Default: 3000."""
    telemetry: list[dict[str, Any]] = []
    """Sources of QBER, key rate and state, as `[[qkd.telemetry]]` of a node; `peers` names nodes."""
    link_listen: str | None = None
    """For the simulated KME: address (host:port) for peer KMEs. Default: the port 100 above that of `url`."""


class LinkSection(LinkDevices, frozen=True, kw_only=True):
    """[[links]]: two KMEs in different sites that deliver the same keys."""

    kmes: tuple[str, str]
    """The two ends."""
    relays: tuple[str, ...] = ()
    """Trusted relays that see the keys, in order. Without `km` they are KMEs of this file, joined by its links."""
    km: float | None = None
    """Length of the link."""

    @property
    def hops(self) -> list[frozenset[str]]:
        """The pairs of KMEs whose fibres carry this link."""
        route = self.kmes if self.km is not None else (self.kmes[0], *self.relays, self.kmes[1])
        return [frozenset(hop) for hop in pairwise(route)]


class EncryptorSection(_Section, frozen=True, kw_only=True):
    """[[encryptors]]: pairs of encryptors in two linked sites that get fresh keys from the cluster."""

    sites: tuple[str, str]
    """The two ends."""
    saes: tuple[SaeId, SaeId]
    """Pattern of the SAE ids at each end, with `*`."""
    pairs: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 1
    """For the planner: the number of pairs."""
    keys_per_minute: Annotated[float, msgspec.Meta(ge=0, le=1e6)] = 1.0
    """For the planner: the demand of each pair."""


class TopologyFile(_Section, frozen=True, kw_only=True):
    """A cluster and its QKD network, for `qkms-kme plan`, `map` and `serve`, `qkms dev` and `qkms-node init`."""

    cluster: ClusterSection = ClusterSection()
    """Settings of all nodes."""
    sites: list[SiteSection]
    """The sites."""
    nodes: list[NodeSection]
    """The nodes that bootstrap the cluster, from 1 to 9."""
    kmes: list[KmeSection] = []
    """The KMEs."""
    links: list[LinkSection] = []
    """The QKD links."""
    encryptors: list[EncryptorSection] = []
    """The encryptors that the cluster supplies with fresh keys."""
    devices: dict[str, Device] = {}
    """For the planner: custom devices by name."""
    consumers: list[ConsumerSection] = []
    """For the planner: the demand of others that draw from the KMEs themselves."""

    @property
    def trust_domain(self) -> str:
        """The trust domain in effect."""
        return self.cluster.trust_domain or self.cluster.id

    @property
    def fibres(self) -> list[LinkSection]:
        """The links that have devices of their own."""
        return [link for link in self.links if link.km is not None]

    @property
    def cluster_links(self) -> list[LinkSection]:
        """The links that nodes are told about: both of their sites have nodes that are no witnesses."""
        return [link for link in self.links if all(map(self.list_holders, self.find_sites(link)))]

    @property
    def encryptor_sites(self) -> dict[str, list[str]]:
        """The value of `northbound.sites`."""
        ends = dict.fromkeys(end for each in self.encryptors for end in zip(each.sites, each.saes, strict=True))
        return {site: [sae for other, sae in ends if other == site] for site, _ in ends}

    def get_kme(self, name: str) -> KmeSection:
        """The KME of this name. Raises KeyError."""
        return {kme.id: kme for kme in self.kmes}[name]

    def find_sites(self, link: LinkSection) -> tuple[str, str]:
        """The sites of a link, in the order of its KMEs."""
        return self.get_kme(link.kmes[0]).site, self.get_kme(link.kmes[1]).site

    def list_holders(self, site: str) -> list[NodeSection]:
        """The nodes of a site that hold roots, which witnesses do not."""
        return [node for node in self.nodes if node.site == site and not node.witness]

    def list_kmes(self, node: NodeSection) -> list[KmeSection]:
        """The KMEs that a node uses: those of its site that end one of `cluster_links`."""
        used = {name for link in self.cluster_links for name in link.kmes}
        return [kme for kme in self.kmes if kme.site == node.site and kme.id in used and not node.witness]

    def explain_not_simulated(self, kme: KmeSection) -> str:
        """Why nodes could not use a simulated KME in place of this one; empty if they could."""
        for field in ("ca", "certificate", "kme_identity", "sae_ids"):
            if getattr(kme, field):
                return f"{field} describes a vendor's KME; leave it out, or simulate other KMEs only (--site)"
        for node in self.list_holders(kme.site):
            if node.sae != node.id:
                return f"it knows {node.id} by the name in its certificate, not as {node.sae}; leave out sae_id"
        return ""
