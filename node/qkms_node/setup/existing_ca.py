"""Opens the CA of an earlier cluster for `qkms-node init --ca`, and finds that cluster's id and trust domain."""

import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from cryptography import x509

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import read_pem
from qkms.pki.authority import Authority, AuthorityUnusable, has_expired, is_issued_by
from qkms.pki.classical import is_classical_ca
from qkms.pki.leaf import common_name_of, list_uris

_CA_NAME = re.compile(r"([a-z0-9._-]+) CA( \d+)?")


@dataclass(frozen=True)
class ExistingCa:
    """An existing CA and its folder. `cluster` and `trust_domain` are None if its files do not reveal them."""

    folder: Path
    authority: Authority
    cluster: str | None
    trust_domain: str | None


def open_existing_ca(folder: Path, passphrase: Path | None) -> ExistingCa:
    """Raises AuthorityUnusable."""
    authority = Authority.open(folder, passphrase)
    if is_classical_ca(authority):
        raise AuthorityUnusable(f"{folder} is the CA of classical programs; give that of the cluster")
    if has_expired(authority.certificate):
        raise AuthorityUnusable(f"the CA in {folder} has expired; leave the option out to create a new one")
    authority.require_valid()
    root = authority.certificate
    return ExistingCa(
        folder, authority, read_cluster(root), read_trust_domain(root) or _guess_domain(folder, authority)
    )


def read_cluster(root: x509.Certificate) -> str | None:
    """Returns the name of the cluster for which a root was made, if it tells."""
    named = _CA_NAME.fullmatch(common_name_of(root))
    return named and named[1]


def read_trust_domain(root: x509.Certificate) -> str | None:
    """Returns the trust domain that a root names, if any."""
    try:
        return urlsplit(list_uris(root)[0]).netloc
    except (IndexError, *UNREADABLE):
        return None


def _guess_domain(folder: Path, authority: Authority) -> str | None:
    """For an older CA, reads the trust domain from the first operator's certificate, if that is beside it."""
    try:
        operator = x509.load_pem_x509_certificate(read_pem(folder.absolute().parent / "operator/operator.pem"))
        is_ours = any(is_issued_by(operator, ca) for ca in authority.trusted)
        return urlsplit(list_uris(operator)[0]).netloc if is_ours else None
    except (OSError, IndexError, *UNREADABLE):
        return None
