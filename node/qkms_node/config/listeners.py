"""Lists the listeners of a configuration, with the TLS settings of each."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from qkms.fs.pem import PemSource, read_pem
from qkms.tls import ClientCertificates, Context, server_context
from qkms.tls.psk import build_psk_context, read_psks
from qkms_node.access.identity import ExternalNames
from qkms_node.access.trust_domains import DomainContext
from qkms_node.config.node import Config
from qkms_node.config.sections import TrustDomain
from qkms_node.config.tls import ListenerTls

IDLE_S = {"crypto": 3_600.0, "vault": 120.0, "xks": 120.0, "kmip": 600.0, "etsi014": 3_600.0, "skip": 3_600.0}
METRICS_IDLE_S = 120.0
_CERTIFICATE = re.compile(rb"^-----BEGIN [A-Z0-9 ]*CERTIFICATE", re.MULTILINE)
_FOR_WORKLOADS = ("vault", "kmip", "metrics")
"""Not for encryptors: a field of their certificates is their SAE id, which a foreign CA could choose freely."""
_CLIENT_CERTIFICATES: dict[str, ClientCertificates] = {
    "vault": "optional",  # a token is the other way to authenticate
    "xks": "none",  # AWS presents a certificate of its own CA if it is asked for one, and signs every request
}


@dataclass(frozen=True)
class TlsSettings:
    """The files and options of a listener. `external`: set if `ca` is its own `client_ca`."""

    ca: Path
    certificate: Path
    private_key: Path
    client_certificates: ClientCertificates = "required"
    alpn: tuple[str, ...] = ()
    legacy_ciphers: bool = False
    require_hybrid: bool = False
    external: ExternalNames | None = None
    first_common_name: bool = False
    """Whether a certificate with several common names is accepted as the first."""
    psk_file: Path | None = None
    trust_domains: tuple[TrustDomain, ...] = ()

    @property
    def paths(self) -> tuple[Path, ...]:
        """The files that `build_context` reads."""
        bundles = (domain.ca for domain in self.trust_domains)
        return self.ca, self.certificate, self.private_key, *filter(None, [self.psk_file]), *bundles

    @property
    def trusts_nobody(self) -> bool:
        """Whether the operator has withdrawn the last CA of a `client_ca`, whatever else is left in the file."""
        try:
            return self.external is not None and not _CERTIFICATE.search(read_pem(self.ca))
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def build_context(self) -> Context:
        """Reads the files. Raises TlsFilesError."""
        if self.trust_domains:
            bundles = {domain.name: domain.ca for domain in self.trust_domains}
            return DomainContext(self.ca, bundles, partial(self._build, partial_chain=True))
        # A company's issuing CA is trusted without its root.
        return self._build([] if self.trusts_nobody else [self.ca], partial_chain=self.external is not None)

    def _build(self, cas: Sequence[PemSource], *, partial_chain: bool) -> Context:
        build = partial(
            server_context,
            cas,
            self.certificate,
            self.private_key,
            client_certificates=self.client_certificates,
            alpn=self.alpn,
            legacy_ciphers=self.legacy_ciphers,
            require_hybrid=self.require_hybrid,
            partial_chain=partial_chain,
        )
        if self.psk_file is None:
            return build()
        return build_psk_context(build, read_psks(self.psk_file), legacy_ciphers=self.legacy_ciphers)


@dataclass(frozen=True)
class ListenerSettings:
    """One listener. `name`: as in `Caller.listener`. `field`: where the configuration has `address`."""

    name: str
    field: str
    address: str
    idle_s: float
    tls: TlsSettings | None = None

    @property
    def section(self) -> str:
        """The section of the configuration, such as `integrations.kmip`."""
        return self.field.rpartition(".")[0]


def build_rpc_tls(config: Config) -> TlsSettings:
    """Returns whom the two listeners of [rpc] trust."""
    tls = config.tls
    return TlsSettings(
        tls.ca, tls.certificate, tls.private_key, first_common_name=True, trust_domains=tls.trust_domains
    )


def list_own_listeners(config: Config) -> dict[str, ListenerSettings]:
    """Returns by name the listeners that `frontends.listener` serves: all but those of Raft and grpcio."""
    listeners = []
    if (address := config.rpc.crypto_listen) is not None:
        tls = replace(build_rpc_tls(config), alpn=("h2",), require_hybrid=config.rpc.crypto_require_hybrid)
        listeners.append(ListenerSettings("crypto", "rpc.crypto_listen", address, IDLE_S["crypto"], tls))
    if (metrics := config.metrics) is not None:
        listeners.append(ListenerSettings("metrics_local", "metrics.listen", metrics.listen, METRICS_IDLE_S))
        if metrics.tls_listen is not None:
            tls = _build_tls(config, "metrics", metrics)
            listeners.append(
                ListenerSettings("metrics", "metrics.tls_listen", metrics.tls_listen, METRICS_IDLE_S, tls)
            )
    for where, section in config.listener_sections:
        name = where.rpartition(".")[2]
        tls = _build_tls(config, name, section)
        listeners.append(ListenerSettings(name, f"{where}.listen", section.listen, IDLE_S[name], tls))
    if (xks := config.integrations.xks) is not None and xks.ping_listen is not None:
        field = "integrations.xks.ping_listen"
        listeners.append(ListenerSettings("xks_ping", field, xks.ping_listen, METRICS_IDLE_S))
    return {settings.name: settings for settings in listeners}


def list_listeners(config: Config) -> Iterator[tuple[str, str]]:
    """Yields the field and the address of each listener."""
    yield "raft.listen", config.raft.listen
    yield "rpc.listen", config.rpc.listen
    if config.enrolment is not None:
        yield "enrol.listen", config.enrolment.listen
    for settings in list_own_listeners(config).values():
        yield settings.field, settings.address


def _build_tls(config: Config, name: str, section: ListenerTls) -> TlsSettings:
    external = None
    client_certificates = _CLIENT_CERTIFICATES.get(name, "required")
    northbound = config.northbound if name in ("etsi014", "skip") else None
    if section.client_ca is not None:
        field = section.client_identity or (northbound.sae_identity if northbound else "cn")
        external = ExternalNames(section.client_namespace or name, field, section.client_names or ("*",))
        client_certificates = "required" if client_certificates == "none" else client_certificates
    return TlsSettings(
        section.client_ca or config.tls.ca,
        section.certificate or config.tls.certificate,
        section.private_key or config.tls.private_key,
        client_certificates,
        legacy_ciphers=section.legacy_ciphers,
        require_hybrid=section.require_hybrid,
        external=external,
        psk_file=northbound.psk_file if northbound else None,
        trust_domains=config.tls.trust_domains if external is None and name in _FOR_WORKLOADS else (),
    )
