"""A whole network of KMEs in one TOML file: sites, the links between them, and common settings. Pure.

Each site's `Settings` follow from it. A link becomes a [[links]] entry at both of its sites, and part of the map
at all others. `{site}` in a path stands for the site's id. Errors name the field of this file where possible.
"""

from collections.abc import Iterator

import msgspec

from qkms_qkd.http.identity import SaeIdentity
from qkms_qkd.kme.config.network_sections import NetworkSection, QuotaSection
from qkms_qkd.kme.config.settings import (
    KeysSection,
    KmeSection,
    LinkModel,
    LinkSection,
    SaeSection,
    Settings,
    SkipSection,
    TlsSection,
    check_settings,
)
from qkms_qkd.kme.config.toml_files import SettingsError, decode_toml


class SiteSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[sites]]: a KME and the SAEs that it serves."""

    id: str
    """KME ID; replaces `{site}` in paths."""
    listen: str
    """Address (host:port) of the listener for SAEs: ETSI GS QKD 014 and the admin API."""
    link_listen: str
    """Address (host:port) of the listener for peer KMEs."""
    skip_listen: str | None = None
    """Address (host:port) of the listener for SAEs that use SKIP. Without it the KME does not serve SKIP."""
    saes: list[str] = []
    """IDs of the SAEs that this KME serves."""


class SiteLinkSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[links]]: a QKD link between two sites."""

    sites: tuple[str, str]
    """IDs of the two ends."""
    length_km: float
    """Length of the fibre, which determines the loss."""
    pulse_rate_hz: float
    """Pulses that the source sends per second."""
    block_s: float = 0.2
    """Duration of one block of key distillation, from 0.01 to 60 seconds."""
    model: LinkModel = "rates"
    """`rates`: random keys at the closed-form decoy-state rate. `pulses`: keys distilled from simulated pulses,
    which needs long blocks. `given`: random keys at the rate `secret_bps`."""
    secret_bps: float = 0.0
    """Secret key rate without faults, in bits per second. Only for the model `given`."""
    qber: float = 0.0
    """QBER without faults, as a fraction below 0.11. Only for the model `given`."""


class RelayingSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[relaying]: the rules for trusted relaying at every site."""

    disjoint_routes: int = 1
    """Number of routes without a common relay that each relayed key takes, from 1 to 8. The key is the XOR of one
    share per route, so as many relays must collude to learn it."""
    max_relays: int = 4
    """Maximum number of trusted relays on one route, from 1 to 16."""
    max_additional: int = 8
    """Maximum number of slave SAEs besides the first (`additional_slave_SAE_IDs`), from 0 to 64."""


class NetworkFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration file of a network (`qkms-kme serve --network`). Paths are relative to the file."""

    data_dir: str
    """Folder of each KME's key store. Must contain `{site}` if there are several sites."""
    tls: TlsSection
    """Certificates. `{site}` in a path stands for the site's ID."""
    sites: list[SiteSection]
    """The KMEs of the network; at least one."""
    links: list[SiteLinkSection] = []
    """The QKD links between the sites."""
    plan: str | None = None
    """A file of `qkms-kme plan`. Its links between these sites are added, with their planned key rates."""
    admins: list[str] = []
    """Principals (URI SAN, else CN) that may use the admin API to read link states and inject faults."""
    trust_domain: str = ""
    """SPIFFE trust domain of the KMEs' certificates. If empty, that of each KME's own certificate."""
    sae_identity: SaeIdentity = "cn"
    """Field of a client certificate that holds the SAE ID."""
    keys: KeysSection = KeysSection()
    """Key sizes and limits of every key store."""
    relaying: RelayingSection | None = None
    """Trusted relaying. Without this section, keys come only from direct links."""
    quotas: list[QuotaSection] = []
    """Rate limits for pairs of SAEs, applied at every site."""

    def names(self) -> list[str]:
        """The sites in the order of the file."""
        return [site.id for site in self.sites]

    def settings(self, name: str) -> Settings:
        """The settings of this site's KME. Raises SettingsError."""
        by_name = {site.id: site for site in self.sites}
        if name not in by_name:
            raise SettingsError("sites", f"{name!r} is not among them: {', '.join(by_name)}")
        site = by_name[name]
        settings = Settings(
            kme=KmeSection(
                id=name,
                listen=site.listen,
                link_listen=site.link_listen,
                data_dir=_fill_site(self.data_dir, name),
                sae_identity=self.sae_identity,
                admins=self.admins,
                trust_domain=self.trust_domain,
            ),
            tls=TlsSection(
                ca=_fill_site(self.tls.ca, name),
                certificate=_fill_site(self.tls.certificate, name),
                private_key=_fill_site(self.tls.private_key, name),
            ),
            keys=self.keys,
            skip=SkipSection(listen=site.skip_listen) if site.skip_listen else None,
            saes=[SaeSection(id=sae, kme=each.id) for each in self.sites for sae in each.saes],
            links=[self._end(link, name, by_name) for link in self.links if name in link.sites],
            network=self._network(name),
            quotas=self.quotas,
        )
        check_settings(settings)
        return settings

    def _end(self, link: SiteLinkSection, name: str, sites: dict[str, SiteSection]) -> LinkSection:
        peer = link.sites[link.sites[0] == name]
        return LinkSection(
            peer=peer,
            peer_address=sites[peer].link_listen,
            length_km=link.length_km,
            pulse_rate_hz=link.pulse_rate_hz,
            block_s=link.block_s,
            model=link.model,
            secret_bps=link.secret_bps,
            qber=link.qber,
        )

    def _network(self, name: str) -> NetworkSection | None:
        if self.relaying is None:
            return None
        return NetworkSection(
            links=[link.sites for link in self.links if name not in link.sites],
            disjoint_routes=self.relaying.disjoint_routes,
            max_relays=self.relaying.max_relays,
            max_additional=self.relaying.max_additional,
        )


def parse_network(text: bytes) -> NetworkFile:
    """Parses a network from TOML text (UTF-8). Raises SettingsError."""
    return check_network(decode_toml(text, NetworkFile))


def check_network(network: NetworkFile) -> NetworkFile:
    """Returns the network if the settings of every site are valid. Raises SettingsError."""
    for field, problem in _problems(network):
        raise SettingsError(field, problem)
    for name in network.names():
        try:
            network.settings(name)
        except SettingsError as error:
            raise SettingsError(f"site {name}: {error.field}", error.problem) from None
    return network


def _problems(network: NetworkFile) -> Iterator[tuple[str, str]]:
    names = network.names()
    if not names:
        yield "sites", "must name at least one site"
    for i, name in enumerate(names):
        if name in names[:i]:
            yield f"sites[{i}].id", f"{name!r} is listed twice"
    for i, link in enumerate(network.links):
        for name in link.sites:
            if name not in names:
                yield f"links[{i}].sites", f"{name!r} is not among the sites"
        if link.sites[0] == link.sites[1]:
            yield f"links[{i}].sites", f"joins {link.sites[0]!r} to itself"
        if frozenset(link.sites) in [frozenset(other.sites) for other in network.links[:i]]:
            yield f"links[{i}].sites", "repeats an earlier link"
    if len(names) > 1 and "{site}" not in network.data_dir:
        yield "data_dir", "must contain {site}, because each KME needs its own folder"


def _fill_site(path: str, name: str) -> str:
    return path.replace("{site}", name)
