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
    named = _CA_NAME.fullmatch(common_name_of(authority.certificate))
    if has_expired(authority.certificate):
        raise AuthorityUnusable(f"the CA in {folder} has expired; leave the option out to create a new one")
    authority.require_valid()
    return ExistingCa(folder, authority, named and named[1], _find_trust_domain(folder, authority))


def _find_trust_domain(folder: Path, authority: Authority) -> str | None:
    """Older CAs do not name it, but the first operator's certificate does, if it is still beside the CA."""
    try:
        return urlsplit(list_uris(authority.certificate)[0]).netloc
    except (IndexError, *UNREADABLE):
        pass
    try:
        operator = x509.load_pem_x509_certificate(read_pem(folder.absolute().parent / "operator/operator.pem"))
        is_ours = any(is_issued_by(operator, ca) for ca in authority.trusted)
        return urlsplit(list_uris(operator)[0]).netloc if is_ours else None
    except (OSError, IndexError, *UNREADABLE):
        return None
