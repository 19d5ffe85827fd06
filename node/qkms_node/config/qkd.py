"""Sections of a node's configuration about QKD: KMEs, root epochs, and encryptors."""

from pathlib import Path
from typing import Annotated, Literal

import msgspec

from qkms.fs import lookup
from qkms.fs.redaction import redact
from qkms_node.config.fields import ConfigError, Fraction, Milliseconds, Section
from qkms_node.config.telemetry import TelemetrySection, check_telemetry
from qkms_node.config.tls import ListenerSection
from qkms_qkd.admission import MAX_STOCK_AGE_LIMIT_MS, MAX_STOCK_AGE_MS
from qkms_qkd.http.identity import SaeIdentity, normal_identity
from qkms_qkd.links.factory import LinkProtocol

SAE_KEY_BYTES = 64
"""Size of a drawn key's record in the log, without the key itself: key_ID, wrapping and encoding."""
MAX_DRAW_BYTES = 48 * 1024
"""Maximum size of all keys of one draw, which keeps the log entry under 64 KiB."""
SampleCount = Annotated[int, msgspec.Meta(ge=1, le=1_000)]
SaeId = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Bits = Annotated[int, msgspec.Meta(ge=8, le=65_536, multiple_of=8)]


class AlarmsSection(Section, frozen=True):
    """[qkd.alarms] thresholds of link alarms. QBERs and their rises are fractions; fill levels are from 0 to 1."""

    qber_major: Fraction = 0.08
    """QBER above which the alarm is major. It is critical above `qkd.max_qber`."""
    qber_slack: Fraction = 0.005
    """How far the QBER must fall below a threshold before the alarm is lowered or cleared."""
    qber_rise_warning: Fraction | None = None
    """Rise of the QBER over the baseline that causes a warning. Default: two thirds of the major rise, or 0.01 if
    you have set that one."""
    qber_rise_major: Fraction | None = None
    """Rise of the QBER over the baseline that causes a major alarm. Default: four times the link's noise, but from
    0.015 to 0.028."""
    qber_rise_slack: Fraction = 0.004
    """How far the rise must fall below a threshold before the alarm is lowered or cleared."""
    qber_baseline: Fraction | None = None
    """Baseline QBER of the links; without it, the node learns the baseline of each link."""
    on_qber_rise: Literal["refuse", "report"] = "refuse"
    """Effect of a major rise. `refuse`: no key of the link is used until the alarm clears, nor later any key
    distilled meanwhile. `report`: keys are still used."""
    on_telemetry_loss: Literal["refuse", "report"] = "refuse"
    """Effect of a configured source of the QBER that fails or is stale; the values are those of `on_qber_rise`."""
    store_warning: Fraction = 0.25
    """Fill level of the store below which a warning is raised."""
    store_minor: Fraction = 0.1
    """Fill level of the store below which a minor alarm is raised."""
    store_slack: Fraction = 0.05
    """How far the fill level must rise above a threshold before the alarm is lowered or cleared."""
    raise_after: SampleCount = 2
    """Number of samples in a row, `qkd.poll_ms` apart, that raise an alarm. One suffices for QBER alarms."""
    clear_after: SampleCount = 3
    """Number of samples in a row that lower or clear an alarm."""

    def choose_rises(self, noise: float) -> tuple[float, float]:
        """Returns the rises that cause a warning and a major alarm on a link with this noise.

        The cap keeps an eavesdropper from teaching the node more noise. A tap of 15% adds about 0.035.
        """
        major = self.qber_rise_major
        warning = 0.01
        if major is None:
            major = min(max(0.015, 4 * noise), 0.028)
            warning *= major / 0.015
        return warning if self.qber_rise_warning is None else self.qber_rise_warning, major


class SourceFields(Section, frozen=True):
    """Settings of one source of QKD keys: a KME, or a folder with key files."""

    protocol: LinkProtocol = "etsi014"
    """Protocol of the KME; `files`: reads key files from `folder`."""
    kme_url: str | None = None
    """URL of the KME."""
    folder: Path | None = None
    """Folder with the key files."""
    ca: Path | None = None
    """CA that issued the KME's certificate; default: as in [tls]."""
    certificate: Path | None = None
    """Certificate that this node presents to the KME; default: as in [tls]."""
    private_key: Path | None = None
    """Private key of `certificate`."""
    kme_identity: str | None = None
    """Expected identity in the KME's certificate (see `qkms_qkd.http.identity`). Default: the host of `kme_url` if
    `ca` is set, otherwise the SPIFFE id of a KME under the cluster's own CA."""
    old_ciphers: bool = False
    """Also allows obsolete TLS ciphers."""
    require_hybrid: bool = False
    """Refuses a KME whose TLS lacks a post-quantum key exchange, such as X25519MLKEM768."""
    take_turns: bool | None = None
    """Prevents the nodes at both ends from requesting keys at the same time. Must be equal at both ends; default:
    true if `ca` is set."""
    peer_ids: dict[SaeId, SaeId] = {}
    """Names that this KME uses for nodes, by `sae_id`, where they differ. With SKIP: the system id of the key
    provider at that node."""
    telemetry: Annotated[tuple[TelemetrySection, ...], msgspec.Meta(max_length=64)] = ()
    """Sources of the QBER, key rate and state of this KME's links."""


class KmeSection(SourceFields, frozen=True, kw_only=True):
    """[[qkd.kmes]] one of several KMEs of this site, with the settings that [qkd] has for a single one."""

    kme_id: Annotated[str, msgspec.Meta(min_length=1)]
    """Name of the KME."""
    priority: Annotated[int, msgspec.Meta(ge=0, le=65_535)] = 0
    """The available KME with the lowest priority serves; of equal ones, the first."""
    timeout_ms: Milliseconds | None = None
    """Time for each handshake and response of this KME; default: that of [qkd]."""


SOURCE_FIELDS = SourceFields.__struct_fields__
KME_FIELDS = (
    "ca",
    "certificate",
    "private_key",
    "kme_identity",
    "old_ciphers",
    "require_hybrid",
    "take_turns",
    "peer_ids",
)


class PrefetchSection(Section, frozen=True):
    """[qkd.prefetch] keys prefetched and stored encrypted on this node's disk, for each peer and KME."""

    low: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 4
    """Number of keys below which more are fetched."""
    high: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 16
    """Number of keys up to which they are fetched."""
    max_age_ms: Annotated[int, msgspec.Meta(ge=1_000, le=24 * 3600 * 1000)] = 600_000
    """Maximum waiting time; older keys are not used. On every node, it must be shorter than the time for which
    KMEs keep a key for the peer to collect."""


class QkdSection(SourceFields, frozen=True):
    """[qkd] source of this site's QKD keys: one KME, one folder, or several KMEs in `kmes`."""

    kme_id: Annotated[str, msgspec.Meta(min_length=1)] | None = None
    """Name of the single KME."""
    kmes: tuple[KmeSection, ...] = ()
    """The KMEs of a site that has several."""
    retry_ms: Milliseconds = 5_000
    """Time after which a failed KME is tried again while another one serves."""
    max_qber: Annotated[float, msgspec.Meta(gt=0, le=0.11)] = 0.11
    """Keys of a link with a higher QBER are refused."""
    allow_relays: bool = False
    """Whether keys that trusted relays have seen may be used."""
    allow_shared_kme: bool = False
    """Whether a declared link seeds roots although the same KME answers at both ends."""
    check_erasure: bool = True
    """Whether a node with fresh keys asks its KME once a day for a key that it has collected, to prove that the
    KME erases them. Turn it off for a device that treats such a request as an attack. A restarted node then also
    asks for no key from before its start."""
    max_stock_age_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_STOCK_AGE_LIMIT_MS)] = MAX_STOCK_AGE_MS
    """Maximum age of a stored key, if its KME reports one; at least a day is allowed while the link is up. With 0,
    a link that is down supplies no keys. Must be equal at both ends."""
    min_store: Annotated[int, msgspec.Meta(ge=0)] = 0
    """Number of keys in a store that this node leaves for others."""
    timeout_ms: Milliseconds = 3_000
    """Time for each handshake and response of a KME."""
    poll_ms: Milliseconds = 2_000
    """Interval between two samples of a link."""
    alarms: AlarmsSection = AlarmsSection()
    prefetch: PrefetchSection | None = None
    """Without this section, no keys are prefetched."""

    @property
    def sources(self) -> tuple[KmeSection, ...]:
        """Every KME, in order of preference."""
        if self.kmes:
            return tuple(sorted(self.kmes, key=lambda kme: kme.priority))
        assert self.kme_id is not None
        return (KmeSection(kme_id=self.kme_id, **{name: getattr(self, name) for name in SOURCE_FIELDS}),)


class NorthboundSection(Section, frozen=True):
    """[northbound] keys for encryptors that support ETSI GS QKD 014 or SKIP. Must be equal at every node."""

    saes: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=1_000)]
    """SAE ids that the cluster serves; patterns with `*`."""
    sites: dict[str, Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=1_000)]] = {}
    """Patterns of the SAE ids in each site. A pair in two sites gets keys that a fresh QKD key protects too."""
    sae_identity: SaeIdentity = "cn"
    """Part of the certificate that holds the SAE id."""
    etsi014: ListenerSection | None = None
    """This one serves ETSI GS QKD 014."""
    skip: ListenerSection | None = None
    """This one serves SKIP."""
    psk_file: Path | None = None
    """Pre-shared keys of encryptors without a certificate, as lines of SAE_ID:HEX; mode 0600. Their principals are
    `external:psk/SAE_ID`."""
    size_bits: Bits = 256
    """Size of a key if the request names none."""
    min_size_bits: Bits = 64
    """Smallest key size that a request may name."""
    max_size_bits: Bits = 1024
    """Largest key size that a request may name."""
    max_waiting: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 1_000
    """Maximum number of uncollected keys for a master and a slave."""
    max_per_request: Annotated[int, msgspec.Meta(ge=1, le=1_024)] = 128
    """Maximum number of keys per request."""
    max_additional_slaves: Annotated[int, msgspec.Meta(ge=0, le=64)] = 8
    """Maximum number of slave SAEs of a draw besides the first."""
    max_uncollected_ms: Annotated[int, msgspec.Meta(ge=1_000, le=30 * 24 * 3600 * 1000)] = 3600 * 1000
    """Time after which an uncollected key is erased."""


class RootSection(Section, frozen=True):
    """[root] creation of root epochs."""

    policy: Literal["require_qkd", "prefer_qkd", "pqc_only"] = "require_qkd"
    """`require_qkd` seeds an epoch only if QKD links lead to every site with voters. `prefer_qkd` falls back to
    grade PQC. Both replace an epoch of grade PQC once the links work. `pqc_only` never contacts a KME."""
    confirm_timeout_ms: Milliseconds = 10_000
    """Time after which a staged epoch without a quorum is aborted, and after which a node asks for a new root
    envelope if its KME is up but does not deliver the key."""
    fallback_after_ms: Annotated[int, msgspec.Meta(ge=0, le=3_600_000)] = 5_000
    """How long QKD is tried before `prefer_qkd` falls back."""
    on_exhaustion: Literal["fall_back", "wait", "refuse"] = "fall_back"
    """Reaction if the links work but their stores have too few keys: `fall_back` if `policy` allows it (otherwise
    like `wait`), `wait` for keys, or `refuse` the epoch at once."""
    resume_after_ms: Annotated[int, msgspec.Meta(ge=0, le=3_600_000)] = 3_000
    """How long every link must be usable before an epoch without QKD is replaced."""
    retry_ms: Milliseconds = 1_000
    """Initial delay between attempts; it doubles with each failure, up to 16 times this value."""
    rotation_period_ms: Annotated[int, msgspec.Meta(ge=0)] = 30 * 24 * 3600 * 1000
    """Age at which the active epoch is replaced; 0: only on request."""


def check_qkd(path: Path, qkd: QkdSection) -> None:
    """Validates [qkd]. Raises ConfigError."""
    _check_kmes(path, qkd)
    if qkd.prefetch is not None:
        if qkd.prefetch.low > qkd.prefetch.high:
            raise ConfigError(f"{path}: qkd.prefetch.low: must not be greater than high")
        if all(kme.protocol == "files" for kme in qkd.sources):
            raise ConfigError(f"{path}: qkd.prefetch: is not needed with protocol files; remove it")
    warning, major = qkd.alarms.choose_rises(noise=0.0)
    alarms = msgspec.structs.replace(qkd.alarms, qber_rise_warning=warning, qber_rise_major=major)
    for less, more in (("qber_rise_warning", "qber_rise_major"), ("store_minor", "store_warning")):
        if getattr(alarms, less) > getattr(alarms, more):
            raise ConfigError(f"{path}: qkd.alarms.{less}: must not be greater than {more}")
    for slack, threshold in (("qber_slack", "qber_major"), ("qber_rise_slack", "qber_rise_warning")):
        if getattr(alarms, slack) >= getattr(alarms, threshold):
            raise ConfigError(
                f"{path}: qkd.alarms.{slack}: must be less than {threshold}, or no alarm would ever clear"
            )


def _check_kmes(path: Path, qkd: QkdSection) -> None:
    if not qkd.kmes:
        if qkd.kme_id is None:
            raise ConfigError(f"{path}: qkd.kme_id: is required; if this site has several KMEs, use [[qkd.kmes]]")
        _check_source(f"{path}: qkd", qkd)
        return
    defaults = QkdSection()
    for field in ("kme_id", *SOURCE_FIELDS):
        if getattr(qkd, field) != getattr(defaults, field):
            raise ConfigError(
                f"{path}: qkd.{field}: cannot be combined with [[qkd.kmes]]; set it for each KME there"
            )
    ids = [kme.kme_id for kme in qkd.kmes]
    for i, kme in enumerate(qkd.kmes):
        if kme.kme_id in ids[:i]:
            raise ConfigError(f"{path}: qkd.kmes[{i}].kme_id: {kme.kme_id} is used twice")
        _check_source(f"{path}: qkd.kmes[{i}]", kme)


def _check_source(where: str, source: QkdSection | KmeSection) -> None:
    needed, other = ("folder", "kme_url") if source.protocol == "files" else ("kme_url", "folder")
    if getattr(source, needed) is None:
        raise ConfigError(f"{where}.{needed}: is required with protocol {source.protocol}")
    if source.kme_url is not None and not source.kme_url.startswith("https://"):
        raise ConfigError(
            f"{where}.kme_url: {redact(source.kme_url)} must start with https://: keys are never sent in clear; "
            "use a TLS proxy for a KME that supports only HTTP (docs/qkd/attach-kme.md)"
        )
    unused = (other, *KME_FIELDS) if source.protocol == "files" else (other,)
    for field in unused:
        if getattr(source, field):
            raise ConfigError(f"{where}.{field}: is not used with protocol {source.protocol}; remove it")
    if (source.certificate is None) is not (source.private_key is None):
        raise ConfigError(f"{where}.certificate: certificate and private_key must be set together")
    for field in ("ca", "certificate", "private_key"):
        file: Path | None = getattr(source, field)
        try:
            if file is not None and not lookup.is_file(file):
                raise ConfigError(f"{where}.{field}: file {file} does not exist")
        except OSError as error:
            raise ConfigError(f"{where}.{field}: {file}: {error.strerror}") from None
    check_telemetry(where, source.telemetry, has_status=source.protocol != "files")
    if source.kme_identity is not None:
        try:
            normal_identity(source.kme_identity)
        except ValueError as error:
            raise ConfigError(f"{where}.kme_identity: {source.kme_identity!r}: {error}") from None


def check_northbound(path: Path, northbound: NorthboundSection) -> None:
    """Validates [northbound]. Raises ConfigError."""
    if northbound.etsi014 is None and northbound.skip is None:
        raise ConfigError(f"{path}: northbound: needs etsi014.listen, skip.listen, or both")
    if not northbound.min_size_bits <= northbound.size_bits <= northbound.max_size_bits:
        raise ConfigError(f"{path}: northbound.size_bits: must be between min_size_bits and max_size_bits")
    for name, section in (("etsi014", northbound.etsi014), ("skip", northbound.skip)):
        if section is not None and section.client_ca is not None and section.client_names is None:
            raise ConfigError(
                f"{path}: northbound.{name}.client_names: is required with client_ca; list the SAE ids that this "
                "CA may issue, so that it cannot name other encryptors"
            )
        if section is not None and section.client_identity not in (None, northbound.sae_identity):
            raise ConfigError(
                f"{path}: northbound.{name}.client_identity: must equal northbound.sae_identity, so that the "
                "principal names the SAE; remove it"
            )
    if len(northbound.sites) == 1:
        raise ConfigError(f"{path}: northbound.sites: lists one site, but only pairs in two sites get fresh keys")
    # All keys of a request are in one log entry.
    if northbound.max_per_request * (northbound.max_size_bits // 8 + SAE_KEY_BYTES) > MAX_DRAW_BYTES:
        raise ConfigError(
            f"{path}: northbound.max_per_request: this many keys of max_size_bits exceed {MAX_DRAW_BYTES} bytes; "
            "lower one of the two"
        )
