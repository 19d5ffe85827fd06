"""Derives the settings of the simulated KMEs from a topology. Each link runs at its planned key rate."""

from collections.abc import Iterator, Sequence
from pathlib import Path

from qkms.fs import lookup
from qkms_qkd.kme.config.network_sections import MAX_RELAYS, NetworkSection
from qkms_qkd.kme.config.settings import (
    MAX_STORED,
    KeysSection,
    KmeSection,
    LinkSection,
    SaeSection,
    Settings,
    SkipSection,
    TlsSection,
    check_settings,
)
from qkms_qkd.kme.config.toml_files import SettingsError
from qkms_qkd.plan.capacity import capacities
from qkms_qkd.topology import file
from qkms_qkd.topology.addresses import format_host, parse_kme_url
from qkms_qkd.topology.file import KME_FOLDER, TopologyFile
from qkms_qkd.topology.planning import build_plan

LINK_OFFSET, ADMIN_OFFSET = 100, 200
"""Ports above that of a KME's URL: for peer KMEs, and for the admin API if the URL serves SKIP."""


def load_kmes(topology: TopologyFile, names: Sequence[str], folder: Path | None) -> list[Settings]:
    """The settings of the named KMEs and sites (default: all), in the folders of `init`. Raises SettingsError."""
    known = dict.fromkeys(name for kme in topology.kmes for name in (kme.id, kme.site))
    if not known:
        raise SettingsError("kmes", "there is none to simulate")
    for name in names:
        if name not in known:
            raise SettingsError("--site", f"{name!r} is not among the KMEs and their sites: {', '.join(known)}")
    admins = [f"spiffe://{topology.trust_domain}/operator/operator"]
    found = []
    for kme in topology.kmes:
        if names and kme.id not in names and kme.site not in names:
            continue
        home = (folder or Path(topology.cluster.id, KME_FOLDER)).absolute() / kme.id
        tls = TlsSection(
            ca=str(home / "ca.pem"), certificate=str(home / "kme.pem"), private_key=str(home / "kme.key")
        )
        found.append(build_settings(topology, kme.id, tls=tls, data_dir=str(home / "data"), admins=admins))
        if not lookup.exists(home / "kme.pem"):
            advice = "run qkms-node init --topology first, or name the folder of the KMEs with --dir"
            raise SettingsError(f"KME {kme.id}", f"{tls.certificate} does not exist; {advice}")
    return found


def build_settings(
    topology: TopologyFile, kme_id: str, *, tls: TlsSection, data_dir: str, admins: Sequence[str] = ()
) -> Settings:
    """Returns the settings of one KME. Raises SettingsError, and KeyError for an unknown KME."""
    kme = topology.get_kme(kme_id)
    if obstacle := topology.explain_not_simulated(kme):
        raise SettingsError(f"KME {kme_id}", f"cannot be simulated: {obstacle}")
    stored = [link.stored_keys for link in topology.fibres if kme_id in link.kmes]
    settings = Settings(
        kme=KmeSection(
            id=kme_id,
            listen=_find_address(kme, ADMIN_OFFSET if kme.protocol == "skip" else 0),
            link_listen=find_link_address(kme),
            data_dir=data_dir,
            admins=list(admins),
            trust_domain=topology.trust_domain,
        ),
        tls=tls,
        keys=KeysSection(max_stored=min(max(1, *stored), MAX_STORED)) if stored else KeysSection(),
        skip=SkipSection(listen=_find_address(kme, 0)) if kme.protocol == "skip" else None,
        saes=list(_list_saes(topology, kme)),
        links=list(_list_links(topology, kme_id)),
        network=_build_network(topology, kme_id),
    )
    try:
        check_settings(settings)
    except SettingsError as error:
        raise SettingsError(f"KME {kme_id}: {error.field}", error.problem) from None
    return settings


def find_link_address(kme: file.KmeSection) -> str:
    """The address at which a simulated KME listens for its peers."""
    return kme.link_listen or _find_address(kme, LINK_OFFSET)


def _find_address(kme: file.KmeSection, offset: int) -> str:
    host, port = parse_kme_url(kme.url)
    return f"{format_host(host)}:{port + offset}"


def _list_saes(topology: TopologyFile, own: file.KmeSection) -> Iterator[SaeSection]:
    """Yields the SAEs for the settings of the KME `own`, each with the KME that serves it.

    A node is an SAE of every KME in its site. Of these, `own` is given itself or one to which it has a link, if
    possible.
    """
    peers = [end for link in topology.links if own.id in link.kmes for end in link.kmes]
    nearest: dict[str, str] = {}
    for kme in (own, *map(topology.get_kme, peers), *topology.kmes):
        nearest.setdefault(kme.site, kme.id)
    for site, kme_id in nearest.items():
        yield from (SaeSection(id=node.sae, kme=kme_id) for node in topology.list_holders(site))


def _list_links(topology: TopologyFile, own: str) -> Iterator[LinkSection]:
    for link, planned in zip(topology.fibres, capacities(build_plan(topology)), strict=True):
        if own in link.kmes:
            peer = topology.get_kme(link.kmes[link.kmes[0] == own])
            yield LinkSection(
                peer=peer.id,
                peer_address=find_link_address(peer),
                length_km=planned.link.km,
                pulse_rate_hz=1.0,
                model="given",
                secret_bps=planned.secret_bps,
                qber=(planned.qber or 0.0) if planned.secret_bps else 0.0,
            )


def _build_network(topology: TopologyFile, own: str) -> NetworkSection | None:
    """Returns the KME's [network] section, or None if it is on no declared route and so does not relay."""
    hops = {hop for link in topology.links if link.km is None for hop in link.hops}
    if not any(own in hop for hop in hops):
        return None
    others = [link.kmes for link in topology.fibres if frozenset(link.kmes) in hops and own not in link.kmes]
    return NetworkSection(links=others, max_relays=MAX_RELAYS)
