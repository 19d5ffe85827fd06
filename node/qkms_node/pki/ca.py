"""The cluster's CA at a node that can sign certificates.

The passphrase of its key is in a separate file, preferably on another device or supplied by the service manager.
Replaced files take effect with the next certificate, so that a running cluster can move to another CA.
"""

from collections.abc import Collection
from datetime import timedelta
from pathlib import Path

import structlog
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from qkms.pki.authority import Authority, AuthorityUnusable, Subject
from qkms.tls.reload import Reloader
from qkms_node.pki.csr import node_uri

log = structlog.get_logger(__name__)


def load_ca(certificate: Path, key: Path, passphrase: Path) -> Reloader[Authority]:
    """Opens the CA. While replaced files do not match, the previous CA signs. Raises AuthorityUnusable."""
    subject = ""

    def load() -> Authority:
        nonlocal subject
        authority = Authority.load(certificate, key, passphrase)
        subject = authority.certificate.subject.rfc4514_string()
        return authority

    try:
        return Reloader(
            (certificate, key, passphrase),
            load,
            on_unusable=lambda problem: log.warning("ca.unusable", problem=problem),
            on_reloaded=lambda: log.info("ca.reloaded", subject=subject),
            error=AuthorityUnusable,
        )
    except AuthorityUnusable as error:
        raise AuthorityUnusable(f"ca: {error}") from None


def sign_node(
    authority: Authority,
    public_key: ec.EllipticCurvePublicKey,
    trust_domain: str,
    node_id: str,
    hosts: Collection[str],
    lifetime: timedelta,
) -> bytes:
    """Issues a certificate (DER) for a node with these hosts."""
    subject = Subject(node_uri(trust_domain, node_id), node_id, hosts)
    return authority.sign(public_key, subject, lifetime).public_bytes(serialization.Encoding.DER)
