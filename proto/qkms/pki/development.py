"""The certificate files of a local cluster, issued by its development CA.

One root signs all certificates: for nodes, KMEs, services, operators and SAEs. Each names its owner in a
SPIFFE URI (the principal). The common name of a node is its SAE id, which identifies it to KMEs; nobody else can
have the same. Certificates are valid for clients and servers. Existing files are reused while they are valid and
signed by this CA; expired certificates are issued again.

There are no intermediates, no revocation and no renewal under load: a cluster on several machines brings its own
CA. Files are PEM. Keys are unencrypted PKCS#8 with mode 0600, because the processes of a development cluster start
unattended.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path
from typing import Literal

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs import lookup
from qkms.fs.atomic import replace_durably
from qkms.fs.pem import read_pem
from qkms.fs.secret_folders import create_secret_folder
from qkms.pki.algorithms import P256, generate_key
from qkms.pki.authority import (
    CERTIFICATE,
    CLOCK_SLACK,
    KEY,
    LEAF_LIFETIME,
    Authority,
    AuthorityUnusable,
    is_issued_by,
)
from qkms.pki.leaf import build_name, common_name_of, list_uris, private_pem

TRUST_DOMAIN = "qkms.dev"
CA_NAME = "qkms development CA"
# A certificate that expires sooner is issued again on request.
RENEW_BEFORE = timedelta(days=1)

Kind = Literal["node", "kme", "service", "operator", "sae", "kmip"]
SERVERS = ("node", "kme")
MAX_COMMON_NAME = 64  # RFC 5280, ub-common-name


@dataclass(frozen=True)
class Identity:
    """The owner of a certificate."""

    kind: Kind
    name: str

    @property
    def common_name(self) -> str:
        """At most 64 characters. The prefix keeps a service or SAE from passing for a node at a KME."""
        if self.kind == "node":
            return self.name
        joined_by = ":" if self.kind == "sae" else " "  # an SAE id has no spaces
        return f"{self.kind}{joined_by}{self.name}"[:MAX_COMMON_NAME]

    @property
    def uri(self) -> str:
        """The principal, as the certificate's URI subject alternative name."""
        return f"spiffe://{TRUST_DOMAIN}/{self.kind}/{self.name}"


@dataclass(frozen=True)
class Material:
    """The three PEM files that every TLS configuration of qkms needs."""

    ca: Path
    certificate: Path
    private_key: Path

    def table(self) -> dict[str, str]:
        """Returns a TOML table with absolute paths."""
        return {
            "ca": str(self.ca.absolute()),
            "certificate": str(self.certificate.absolute()),
            "private_key": str(self.private_key.absolute()),
        }


def is_development_ca(path: Path) -> bool:
    """Whether a file begins with the CA of a development cluster. `init` gives no CA that name."""
    try:
        return common_name_of(x509.load_pem_x509_certificate(read_pem(path))) == CA_NAME
    except (OSError, *UNREADABLE):
        return False


class DevelopmentPki:
    """A folder with the files of `authority`, and a certificate and a key file for each owner."""

    def __init__(self, folder: Path, name: str = CA_NAME, algorithm: str = P256) -> None:
        """Opens the CA in `folder`, or creates one. Raises ValueError if its two files do not match."""
        create_secret_folder(folder, exist_ok=True)
        self._folder = folder
        self.certificate_path = folder / CERTIFICATE
        self.key_path = folder / KEY
        if not (lookup.exists(self.certificate_path) and lookup.exists(self.key_path)):
            created = Authority.generate(name, algorithm=algorithm)
            created.save_key(self.key_path, None)
            replace_durably(self.certificate_path, created.certificate_pem, 0o644)
        try:
            self.authority = Authority.load(self.certificate_path, self.key_path, None)
        except AuthorityUnusable as error:
            raise ValueError(f"{error}; delete {KEY} and {CERTIFICATE} to create a new CA") from None

    def issue(
        self,
        identity: Identity,
        *,
        not_before: datetime | None = None,
        not_after: datetime | None = None,
        addresses: tuple[str, ...] = ("127.0.0.1",),
    ) -> Material:
        """Returns the files of `identity`, and creates them unless valid ones exist.

        With an explicit validity (aware datetimes), always issues a new certificate, so that tests can get expired
        ones. `addresses`: IPv4 addresses of a server, besides the name localhost.
        """
        folder = self._folder / identity.kind
        name = identity.name
        material = Material(self.certificate_path, folder / f"{name}.pem", folder / f"{name}.key")
        if not_before is None and not_after is None and self._is_current(material, identity):
            return material
        begin = not_before or datetime.now(UTC) - CLOCK_SLACK
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(identity.uri)]
        if identity.kind in SERVERS:
            names += [x509.DNSName("localhost"), *(x509.IPAddress(IPv4Address(a)) for a in addresses)]
        key = generate_key(self.authority.algorithm)
        certificate = self.authority.sign_for_period(
            key.public_key(), build_name(identity.common_name), names, begin, not_after or begin + LEAF_LIFETIME
        )
        folder.mkdir(exist_ok=True, mode=0o700)
        # Write the key first: after a crash in between, `_is_current` refuses the pair.
        replace_durably(material.private_key, private_pem(key))
        replace_durably(material.certificate, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
        return material

    def _is_current(self, material: Material, identity: Identity) -> bool:
        if not (lookup.exists(material.certificate) and lookup.exists(material.private_key)):
            return False
        leaf = x509.load_pem_x509_certificate(material.certificate.read_bytes())
        key = serialization.load_pem_private_key(material.private_key.read_bytes(), None)
        return (
            is_issued_by(leaf, self.authority.certificate)
            and leaf.subject == build_name(identity.common_name)
            and leaf.not_valid_after_utc > datetime.now(UTC) + RENEW_BEFORE
            and leaf.not_valid_before_utc <= datetime.now(UTC)
            and leaf.public_key() == key.public_key()
            and list_uris(leaf) == [identity.uri]
        )
