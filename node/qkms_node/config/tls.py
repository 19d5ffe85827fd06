"""Sections of the listeners for third-party clients: the TLS fields that all have, and [integrations]."""

from pathlib import Path
from typing import Annotated, Literal

import msgspec

from qkms_node.config.fields import Address, ConfigError, Name, Section


class ListenerTls(Section, frozen=True, kw_only=True):
    """Certificates and cipher suites of one listener."""

    certificate: Path | None = None
    """Certificate of this listener, from a CA that its clients trust; default: as in [tls]."""
    private_key: Path | None = None
    """Private key of `certificate`."""
    client_ca: Path | None = None
    """CAs of this listener's clients, instead of `tls.ca`. Their principals are `external:NAMESPACE/NAME`."""
    client_namespace: Name | None = None
    """NAMESPACE of those principals; default: the listener's name, such as `kmip`."""
    client_identity: Literal["cn", "san_uri", "san_dns", "serial"] | None = None
    """Field of the certificate that holds NAME; default: `cn`, and for encryptors `northbound.sae_identity`."""
    client_names: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=1_000)] | None = None
    """Patterns of the names that `client_ca` may issue; required for encryptors, otherwise all by default."""
    legacy_ciphers: bool = False
    """Whether TLS 1.2 also has RSA key exchange, CBC with SHA-1, and RSA keys of 1,024 bits."""
    require_hybrid: bool = False
    """Whether clients must negotiate a post-quantum key exchange, such as X25519MLKEM768."""


class ListenerSection(ListenerTls, frozen=True):
    """The listener of one protocol; without the section there is none."""

    listen: Address
    """Address to listen on."""


def check_listener_tls(path: Path, where: str, section: ListenerTls) -> None:
    """Validates the fields of the section `where`. Raises ConfigError."""
    if (section.certificate is None) is not (section.private_key is None):
        raise ConfigError(f"{path}: {where}.certificate, private_key: give both or neither")
    if section.legacy_ciphers and section.require_hybrid:
        raise ConfigError(f"{path}: {where}.legacy_ciphers: cannot be combined with require_hybrid; remove one")
    for name in ("client_namespace", "client_identity", "client_names"):
        if section.client_ca is None and getattr(section, name) is not None:
            raise ConfigError(f"{path}: {where}.{name}: needs client_ca")


class XksSection(ListenerSection, frozen=True, kw_only=True):
    """[integrations.xks] the external key store for AWS KMS."""

    credentials_file: Path
    """File with the credentials that AWS signs its requests with; mode 0600."""
    prefix: str = ""
    """Path before `/kms/xks/v1`."""
    check_callers: tuple[Literal["awsPrincipalArn", "kmsKeyArn"], ...] = ()
    """Fields of a request with ARNs that policy must allow too: the AWS caller, and the key in AWS KMS."""
    ping_listen: Address | None = None
    """Address that serves only `GET /ping`, without TLS, for a load balancer that cannot complete a handshake."""


class IntegrationsSection(Section, frozen=True):
    """[integrations] listeners for programs that speak the protocols of other key management systems."""

    vault: ListenerSection | None = None
    """The transit engine of HashiCorp Vault and OpenBao."""
    xks: XksSection | None = None
    kmip: ListenerSection | None = None
    """This one serves KMIP 1.0 to 2.1."""
