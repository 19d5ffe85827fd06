"""A whole network of KMEs in one TOML file: sites, the links between them, and common settings. Pure.

Each site's `Settings` follow from it. A link becomes a [[links]] entry at both of its sites, and part of the map
at all others. `{site}` in a path stands for the site's id. Errors name the field of this file where possible.
"""

from collections.abc import Iterator

import msgspec

from qkms_qkd.http.identity import SaeIdentity
from qkms_qkd.kme.network.section import NetworkSection
from qkms_qkd.kme.quotas import QuotaSection
from qkms_qkd.kme.settings import (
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
from qkms_qkd.kme.toml_files import SettingsError, decoded_toml


class SiteSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[sites]]: a KME, its listeners (host:port) and the SAEs it serves."""

    id: str
    listen: str
    link_listen: str
    skip_listen: str | None = None
    saes: list[str] = []


class SpanSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[links]]: a quantum link between two sites; the other fields are those of a KME's own file."""

    sites: tuple[str, str]
    length_km: float
    pulse_rate_hz: float
    block_s: float = 0.2
    model: LinkModel = "rates"
    secret_bps: float = 0.0
    qber: float = 0.0


class RelayingSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[relaying]: as in a KME's [network]."""

    disjoint_routes: int = 1
    max_relays: int = 4
    max_additional: int = 8


class NetworkFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The whole file. Without [relaying], keys use single links only.

    `plan`: a file of `qkms-kme plan`, whose links are simulated with their planned rates.
    """

    data_dir: str
    tls: TlsSection
    sites: list[SiteSection]
    links: list[SpanSection] = []
    plan: str | None = None
    admins: list[str] = []
    trust_domain: str = ""
    sae_identity: SaeIdentity = "cn"
    keys: KeysSection = KeysSection()
    relaying: RelayingSection | None = None
    quotas: list[QuotaSection] = []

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
                data_dir=_filled(self.data_dir, name),
                sae_identity=self.sae_identity,
                admins=self.admins,
                trust_domain=self.trust_domain,
            ),
            tls=TlsSection(
                ca=_filled(self.tls.ca, name),
                certificate=_filled(self.tls.certificate, name),
                private_key=_filled(self.tls.private_key, name),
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

    def _end(self, link: SpanSection, name: str, sites: dict[str, SiteSection]) -> LinkSection:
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
    return checked(decoded_toml(text, NetworkFile))


def checked(network: NetworkFile) -> NetworkFile:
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


def _filled(path: str, name: str) -> str:
    return path.replace("{site}", name)
