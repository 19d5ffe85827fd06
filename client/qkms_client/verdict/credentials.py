"""Reads from a profile what the verdict needs to know of the caller."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509

from qkms.crypto.unreadable import UNREADABLE
from qkms.pki.authority import is_node_intermediate
from qkms.pki.chains import find_issuers
from qkms.pki.leaf import list_uris
from qkms.pki.renewal import is_foreign
from qkms_client.errors import ProfileInvalid
from qkms_client.profile import Profile


@dataclass(frozen=True)
class Certificate:
    """A certificate's validity. `name`: the file of the caller's, and the subject of a CA's."""

    name: str
    begin: datetime
    end: datetime


@dataclass(frozen=True)
class Caller:
    """What the verdict needs to know about the caller's profile.

    Attributes:
        endpoints: The nodes in the profile.
        renews: Whether the certificate is renewed automatically.
        cas: The CAs in use.
        has_intermediates: Whether the profile's files hold the intermediate of a signing node, under any root.
        is_foreign: Whether the certificate is from a foreign trust domain.
        principal: The name in the certificate.
    """

    endpoints: tuple[str, ...] = ()
    certificate: Certificate | None = None
    renews: bool = False
    cas: tuple[Certificate, ...] = ()
    has_intermediates: bool = False
    is_foreign: bool = False
    principal: str = ""


def read_caller(profile: Profile) -> Caller:
    """Reads the profile's certificates. Raises ProfileInvalid."""
    if profile.login is not None:  # its certificates are short-lived, and need no attention
        return Caller(tuple(profile.endpoints), renews=True)
    ca_pem, certificate_pem, _ = profile.read_tls()
    foreign = is_foreign(certificate_pem, ca_pem)
    try:
        trusted = x509.load_pem_x509_certificates(ca_pem)
        chain = x509.load_pem_x509_certificates(certificate_pem)
        # A bundle may hold CAs that nobody here uses. The first one issues the cluster's next certificates.
        used = dict.fromkeys([trusted[0], *([] if foreign else find_issuers(chain[0], [*trusted, *chain[1:]]))])
        cas = tuple(_describe(ca.subject.rfc4514_string(), ca) for ca in used)
        has_intermediates = any(map(is_node_intermediate, [*trusted, *chain[1:]]))
        name = _read_name(chain[0])
    except UNREADABLE:
        raise ProfileInvalid(f"{profile.ca} or {profile.certificate} is not a PEM certificate") from None
    own = _describe(str(profile.certificate), chain[0])
    return Caller(tuple(profile.endpoints), own, profile.renew or foreign, cas, has_intermediates, foreign, name)


def _read_name(certificate: x509.Certificate) -> str:
    with suppress(x509.ExtensionNotFound):
        if uris := list_uris(certificate):
            return uris[0]
    return certificate.subject.rfc4514_string()


def _describe(name: str, certificate: x509.Certificate) -> Certificate:
    return Certificate(name, certificate.not_valid_before_utc, certificate.not_valid_after_utc)
