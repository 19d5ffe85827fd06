"""The classical CA beside an ML-DSA cluster, for programs whose TLS lacks ML-DSA.

It never enters `ca.pem`. Listeners trust it as their `client_ca`, so whoever forges it gets the permissions of
those clients, but cannot pass for a node or an operator. Each node presents a second certificate, of this CA, to
those clients and to a vendor's KME.
"""

import secrets
from datetime import timedelta
from pathlib import Path

from qkms.pki.authority import Authority, Subject
from qkms.pki.leaf import common_name_of

FOLDER = "classical-ca"
CA = "classical-ca.pem"
CERTIFICATE = "classical.pem"
KEY = "classical.key"
LIFETIME = timedelta(days=365)
"""Longer than under the cluster's CA, because an operator has to renew these certificates."""

_NAME = "CA of classical programs "


def create_ca(folder: Path) -> Authority:
    """Creates a classical CA in a new folder. Raises OSError."""
    return Authority.create(folder, _NAME + secrets.token_hex(3))


def is_classical_ca(authority: Authority) -> bool:
    """Whether `create_ca` made it. No cluster's CA has such a name, because a cluster's id has no spaces."""
    return common_name_of(authority.certificate).startswith(_NAME)


def issue_node_files(authority: Authority, subject: Subject, lifetime: timedelta = LIFETIME) -> dict[str, bytes]:
    """Returns by name the three files for a node's folder. KMEs take the common name for the node's SAE id."""
    certificate, key = authority.issue(subject, lifetime)
    return {CA: authority.certificate_pem, CERTIFICATE: certificate, KEY: key}
