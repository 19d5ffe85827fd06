"""Settings of one KME: a TOML file read into frozen, validated records.

Every error is a SettingsError that names the field (`links[0].length_km`). `tls` reads the PEM files when the
listeners are created.
"""

import math
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import msgspec

from qkms.addresses import split_address
from qkms.fs.paths import configured_path
from qkms.record_limits import MAX_QBER
from qkms_qkd.http.identity import SaeIdentity
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.kme.config.network_sections import NetworkSection, QuotaSection, network_problems, quota_problems
from qkms_qkd.kme.config.toml_files import SettingsError, decode_toml, read_bytes

DEFAULT_TRUST_DOMAIN = "qkms.dev"
MAX_STORED = 100_000
DATABASE_NAME = "kme.sqlite"
"""The key store, in `data_dir`."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,127}\Z")


class KmeSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[kme]: identity, listeners and key store of this KME."""

    id: str
    """KME ID: 1 to 128 letters, digits and `._:@/-`, with a letter or digit first."""
    listen: str
    """Address (host:port) of the listener for SAEs: ETSI GS QKD 014 and the admin API."""
    link_listen: str
    """Address (host:port) of the listener for peer KMEs."""
    data_dir: str
    """Folder of the key store and its wrapping key; created if missing. Relative to this file."""
    sae_identity: SaeIdentity = "cn"
    """Field of a client certificate that holds the SAE ID."""
    admins: list[str] = []
    """Principals (URI SAN, else CN) that may use the admin API to read link states and inject faults."""
    trust_domain: str = DEFAULT_TRUST_DOMAIN
    """SPIFFE trust domain of the peer KMEs' certificates. If empty, that of this KME's own certificate."""

    def folder(self) -> Path:
        """`data_dir` as a path."""
        return configured_path(Path(), self.data_dir)


class TlsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[tls]: PEM files, relative to this file. One certificate serves all listeners and the connections to peer
    KMEs."""

    ca: str
    """CA certificates that SAEs, administrators and peer KMEs must chain to."""
    certificate: str
    """Certificate of the KME, with its chain. Peers expect the URI SAN `spiffe://TRUST_DOMAIN/kme/ID`."""
    private_key: str
    """Private key of the certificate."""

    def files(self) -> TlsFiles:
        """The paths as TlsFiles."""
        return TlsFiles(*(configured_path(Path(), path) for path in (self.ca, self.certificate, self.private_key)))


class KeysSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[keys]: key sizes and limits of the key store."""

    size_bits: int = 256
    """Size of stored keys and default size of delivered keys: a multiple of 8, the same at both ends of a link."""
    min_size_bits: int = 64
    """Minimum key size that an SAE may request: a multiple of 8."""
    max_size_bits: int = 1024
    """Maximum key size that an SAE may request: a multiple of 8, at most 65536."""
    max_stored: int = 1000
    """Maximum number of stored keys per link, from 1 to 100000."""
    max_per_request: int = 128
    """Maximum number of keys per request, from 1 to 1024."""
    max_qber: float = MAX_QBER
    """Blocks with a higher QBER are discarded. A fraction, at most 0.11."""
    max_uncollected_s: float = 86_400.0
    """Seconds after which a drawn key is deleted if its slave SAE has not collected it."""
    extensions: Literal["all", "status", "none"] = "all"
    """What responses add to ETSI GS QKD 014. `all` adds the link's figures and each key's age, `status` only the
    figures, and `none` neither. A relayed key always names its relays."""


class SkipSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[skip]: the SKIP listener."""

    listen: str
    """Address (host:port) of the listener for SAEs that use SKIP."""


class SaeSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[saes]]: an SAE of the network and the KME that serves it."""

    id: str
    """SAE ID, as it appears in the certificate field that `kme.sae_identity` selects."""
    kme: str
    """ID of the KME that serves this SAE."""


LinkModel = Literal["rates", "pulses", "given"]


class LinkSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[links]]: a QKD link to a peer KME. The KME with the smaller ID runs the model of the link."""

    peer: str
    """ID of the KME at the other end."""
    peer_address: str
    """Address (host:port) of the peer's `link_listen`."""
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
    peer_identity: str = ""
    """URI SAN of the peer's certificate. If empty, `spiffe://TRUST_DOMAIN/kme/PEER`."""

    def identity(self, trust_domain: str) -> str:
        """The URI SAN that the peer's certificate must carry."""
        return self.peer_identity or f"spiffe://{trust_domain}/kme/{self.peer}"


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration file of one KME (`qkms-kme serve --config`)."""

    kme: KmeSection
    """Identity, listeners and key store."""
    tls: TlsSection
    """Certificates."""
    keys: KeysSection = KeysSection()
    """Key sizes and limits of the key store."""
    skip: SkipSection | None = None
    """The SKIP listener. Without this section the KME does not serve SKIP."""
    saes: list[SaeSection] = []
    """Every SAE of the network, including those of other KMEs."""
    links: list[LinkSection] = []
    """The QKD links of this KME."""
    network: NetworkSection | None = None
    """Trusted relaying. Without this section, keys come only from this KME's own links."""
    quotas: list[QuotaSection] = []
    """Rate limits for pairs of SAEs. Pairs that compete for a link also share its keys equally."""

    def kme_of(self, sae: str) -> str | None:
        """The KME that serves this SAE; None for an SAE unknown to the network."""
        return next((entry.kme for entry in self.saes if entry.id == sae), None)


def read_settings(path: str | Path) -> Settings:
    """The settings in this TOML file. Raises SettingsError."""
    return parse_settings(read_bytes(path))


def parse_settings(text: bytes) -> Settings:
    """The settings in this TOML text (UTF-8). Raises SettingsError."""
    settings = decode_toml(text, Settings)
    check_settings(settings)
    return settings


def check_settings(settings: Settings) -> None:
    """Raises SettingsError for the first field that is wrong."""
    for field, problem in _problems(settings):
        raise SettingsError(field, problem)


def _problems(settings: Settings) -> Iterator[tuple[str, str]]:
    yield from _kme_problems(settings)
    yield from _key_problems(settings.keys)
    yield from _sae_problems(settings)
    yield from _link_problems(settings)
    yield from quota_problems(settings.quotas)
    if settings.network is not None:
        peers = {link.peer for link in settings.links}
        yield from network_problems(settings.network, settings.kme.id, peers)


def _kme_problems(settings: Settings) -> Iterator[tuple[str, str]]:
    kme = settings.kme
    yield from _name_problems("kme.id", kme.id)
    if re.search(r"[\s/]", kme.trust_domain):
        yield "kme.trust_domain", f"must be a name such as example.org, not {kme.trust_domain!r}"
    yield from _address_problems("kme.listen", kme.listen)
    yield from _address_problems("kme.link_listen", kme.link_listen)
    if kme.listen == kme.link_listen:
        yield "kme.link_listen", "must differ from kme.listen"
    if settings.skip is not None:
        yield from _address_problems("skip.listen", settings.skip.listen)
        if settings.skip.listen in (kme.listen, kme.link_listen):
            yield "skip.listen", "must differ from kme.listen and kme.link_listen"
    paths = {
        "kme.data_dir": kme.data_dir,
        **{f"tls.{k}": v for k, v in msgspec.structs.asdict(settings.tls).items()},
    }
    for field, path in paths.items():
        try:
            configured_path(Path(), path)
        except ValueError as error:
            yield field, str(error)


def _key_problems(keys: KeysSection) -> Iterator[tuple[str, str]]:
    for name in ("size_bits", "min_size_bits", "max_size_bits"):
        size = getattr(keys, name)
        if size < 8 or size % 8:
            yield f"keys.{name}", f"must be a positive multiple of 8 bits, not {size}"
    if not keys.min_size_bits <= keys.size_bits <= keys.max_size_bits:
        yield "keys.size_bits", "must lie between keys.min_size_bits and keys.max_size_bits"
    if keys.max_size_bits > 65_536:
        yield "keys.max_size_bits", "must be at most 65536"
    if not 1 <= keys.max_stored <= MAX_STORED:
        yield "keys.max_stored", f"must be from 1 to {MAX_STORED}, not {keys.max_stored}"
    if not 1 <= keys.max_per_request <= 1024:
        yield "keys.max_per_request", f"must be from 1 to 1024, not {keys.max_per_request}"
    if not 0 < keys.max_qber <= MAX_QBER:
        yield "keys.max_qber", f"must be above 0 and at most {MAX_QBER}, not {keys.max_qber}"
    if not _positive(keys.max_uncollected_s):
        yield "keys.max_uncollected_s", "must be a positive number of seconds"


def _sae_problems(settings: Settings) -> Iterator[tuple[str, str]]:
    ids: set[str] = set()
    for i, sae in enumerate(settings.saes):
        yield from _name_problems(f"saes[{i}].id", sae.id)
        yield from _name_problems(f"saes[{i}].kme", sae.kme)
        if sae.id in ids:
            yield f"saes[{i}].id", f"{sae.id!r} is listed twice"
        ids.add(sae.id)


def _link_problems(settings: Settings) -> Iterator[tuple[str, str]]:
    peers: set[str] = set()
    for i, link in enumerate(settings.links):
        at = f"links[{i}]"
        yield from _name_problems(f"{at}.peer", link.peer)
        yield from _address_problems(f"{at}.peer_address", link.peer_address)
        if link.peer == settings.kme.id:
            yield f"{at}.peer", "is this KME itself"
        if link.peer in peers:
            yield f"{at}.peer", f"{link.peer!r} is listed twice; one link per peer"
        peers.add(link.peer)
        if not (link.length_km >= 0 and math.isfinite(link.length_km)):
            yield f"{at}.length_km", f"must be a length of 0 km or more, not {link.length_km}"
        if not _positive(link.pulse_rate_hz):
            yield f"{at}.pulse_rate_hz", f"must be a positive number of hertz, not {link.pulse_rate_hz}"
        if not (0 <= link.secret_bps < 1e12 and 0 <= link.qber < MAX_QBER):
            yield f"{at}.qber", f"must be from 0 to {MAX_QBER}, and secret_bps must be 0 or more"
        if not 0.01 <= link.block_s <= 60:
            yield f"{at}.block_s", f"must be from 0.01 to 60 seconds, not {link.block_s}"


def _name_problems(field: str, name: str) -> Iterator[tuple[str, str]]:
    if not _NAME.match(name):
        yield field, f"must be 1 to 128 letters, digits and ._:@/- with a letter or digit first, not {name!r}"


def _address_problems(field: str, address: str) -> Iterator[tuple[str, str]]:
    try:
        split_address(address)
    except ValueError as error:
        yield field, str(error)


def _positive(value: float) -> bool:
    return value > 0 and math.isfinite(value)
