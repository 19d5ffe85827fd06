"""Chooses the trust domain in which a KME expects the certificates of its peers."""

import re
from pathlib import Path

from cryptography import x509
from msgspec.structs import replace

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import read_pem
from qkms_qkd.kme.config.resolution import Warn
from qkms_qkd.kme.settings import DEFAULT_TRUST_DOMAIN, Settings


def resolve_trust_domain(settings: Settings, warn: Warn) -> Settings:
    """Fills an empty `trust_domain` from the KME's own certificate, and warns if the two differ."""
    own = _read_trust_domain(settings.tls.files().certificate)
    domain = settings.kme.trust_domain or own or DEFAULT_TRUST_DOMAIN
    if own not in (None, domain) and not all(link.peer_identity for link in settings.links):
        warn(
            f"trust_domain: {settings.kme.id} accepts only peers of {domain}, but its own certificate belongs to "
            f'{own}; if theirs do too, set trust_domain = "{own}"'
        )
    return replace(settings, kme=replace(settings.kme, trust_domain=domain))


def _read_trust_domain(path: Path) -> str | None:
    """Returns None without a SPIFFE id, and for an unreadable file, which TLS reports when the KME starts."""
    try:
        extensions = x509.load_pem_x509_certificate(read_pem(path)).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, *UNREADABLE):
        return None
    uri = next(iter(names.get_values_for_type(x509.UniformResourceIdentifier)), "")
    found = re.match("spiffe://([^/]+)/", uri)
    return found[1] if found else None
