"""The section [[qkd.telemetry]] of a node's configuration: where a link's QBER, key rate and state come from."""

from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, get_args

import httpx
import msgspec

from qkms import tls
from qkms_node.config.fields import ConfigError, Milliseconds, Section
from qkms_qkd.http.identity import normal_identity
from qkms_qkd.http.tls import read_ca
from qkms_qkd.telemetry.documents import Format, TelemetryError, check_selector
from qkms_qkd.telemetry.endpoint import read_token
from qkms_qkd.telemetry.figures import Figure, QberUnit, RateUnit

Selector = Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
_TLS_FIELDS = ("ca", "identity", "certificate", "private_key")


class TelemetrySection(Section, frozen=True):
    """[[qkd.telemetry]] one document with figures of a KME's links; with several KMEs, [[qkd.kmes.telemetry]]."""

    peers: tuple[str, ...] = ()
    """`sae_id` of the nodes whose links it describes. Default: those that no other section names. If a KME has
    sections, each peer needs one; one with only `peers` states that these links have no telemetry."""
    url: str | None = None
    """URL of the document: HTTPS, or HTTP on a loopback address. Default: the KME's status."""
    format: Format = "json"
    """Format of the document. A selector is a JSON Pointer, or a metric with optional labels."""
    qber: Selector | None = None
    """Selects the QBER."""
    qber_unit: QberUnit = "fraction"
    """Unit of `qber`."""
    key_rate: Selector | None = None
    """Selects the secret key rate."""
    key_rate_unit: RateUnit = "bit/s"
    """Unit of `key_rate`."""
    state: Selector | None = None
    """Selects the state of the link."""
    up: tuple[str | int | bool, ...] = ()
    """Values of `state` that mean up, in any letter case; all others mean down."""
    time: Selector | None = None
    """Selects when the figures were measured, in Unix seconds or as in RFC 3339."""
    max_age_ms: Milliseconds = 60_000
    """Age, by `time` or a metric's timestamp, above which a figure is unknown."""
    ca: Path | None = None
    """CA that issued the server's certificate; default: that of the KME."""
    identity: str | None = None
    """Expected identity in the server's certificate, like `kme_identity`; default: the host of `url`."""
    certificate: Path | None = None
    """Certificate that this node presents; default: none."""
    private_key: Path | None = None
    """Private key of `certificate`."""
    token_file: Path | None = None
    """File with a bearer token."""

    @property
    def selectors(self) -> dict[Figure, str]:
        """The selector of each configured figure."""
        return {figure: getattr(self, figure) for figure in get_args(Figure) if getattr(self, figure)}


def check_telemetry(where: str, sections: Sequence[TelemetrySection], *, has_status: bool) -> None:
    """Validates the sections of one KME. `has_status`: it has a status document. Raises ConfigError."""
    taken: set[tuple[str | None, Figure]] = set()
    for i, section in enumerate(sections):
        here = f"{where}.telemetry[{i}]"
        if not section.selectors:
            if not section.peers or section != TelemetrySection(peers=section.peers):
                raise ConfigError(f"{here}: needs qber, key_rate or state; or only peers, for links without any")
            continue
        _check_figures(here, section)
        if section.url is not None:
            _check_url(here, section, section.url)
            _check_credentials(here, section)
        elif not has_status:
            raise ConfigError(f"{here}.url: is required with protocol files")
        else:
            _refuse_unused(here, section, ("format", "token_file", *_TLS_FIELDS), "without url")
        wanted = {(peer, figure) for peer in section.peers or (None,) for figure in section.selectors}
        if twice := wanted & taken:
            figure = min(figure for _, figure in twice)
            raise ConfigError(f"{here}.{figure}: an earlier section sets it for the same peer; remove one")
        taken |= wanted


def _check_figures(where: str, section: TelemetrySection) -> None:
    for field in (*get_args(Figure), "time"):
        selector = getattr(section, field)
        try:
            if selector is not None:
                check_selector(section.format, selector)
        except TelemetryError as error:
            raise ConfigError(f"{where}.{field}: {error}") from None
    for field, figure in (("qber_unit", "qber"), ("key_rate_unit", "key_rate"), ("up", "state")):
        if getattr(section, figure) is None:
            _refuse_unused(where, section, (field,), f"without {figure}")
    if section.state is not None and not section.up:
        raise ConfigError(f"{where}.up: is required with state; list the values that mean up")
    if section.format == "json" and section.time is None:
        _refuse_unused(where, section, ("max_age_ms",), "without time")


def _check_url(where: str, section: TelemetrySection, text: str) -> None:
    """Never quotes the URL, which may hold a secret."""
    try:
        url = httpx.URL(text)
        is_valid = text.startswith(("https://", "http://")) and url.host and 0 < (url.port or 1) <= 65_535
    except httpx.InvalidURL, ValueError:
        is_valid = False
    if not is_valid:
        raise ConfigError(f"{where}.url: is not https://HOST[:PORT]/PATH")
    if url.userinfo:
        raise ConfigError(f"{where}.url: must not hold a user or password; use token_file or certificate")
    if url.scheme == "http":
        if not _is_loopback(url.host):
            raise ConfigError(
                f"{where}.url: must start with https://, or an eavesdropper could forge the QBER; http:// is "
                "allowed only with a loopback address, such as 127.0.0.1"
            )
        _refuse_unused(where, section, _TLS_FIELDS, "with http://")


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def _check_credentials(where: str, section: TelemetrySection) -> None:
    if (section.certificate is None) is not (section.private_key is None):
        raise ConfigError(f"{where}.certificate: certificate and private_key must be set together")
    try:
        if section.identity is not None:
            normal_identity(section.identity)
    except ValueError as error:
        raise ConfigError(f"{where}.identity: {section.identity!r}: {error}") from None
    try:
        if section.token_file is not None:
            read_token(section.token_file)
    except TelemetryError as error:
        raise ConfigError(f"{where}.token_file: {error}") from None
    try:
        if trusted := section.ca or section.certificate:
            tls.client_context([read_ca(trusted)], section.certificate, section.private_key)
    except tls.TlsFilesError as error:
        raise ConfigError(f"{where}: {error}") from None


def _refuse_unused(where: str, section: TelemetrySection, fields: Sequence[str], when: str) -> None:
    defaults = TelemetrySection()
    for field in fields:
        if getattr(section, field) != getattr(defaults, field):
            raise ConfigError(f"{where}.{field}: is not used {when}; remove it")
