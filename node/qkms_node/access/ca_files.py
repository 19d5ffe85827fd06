"""The CAs in all of this node's CA files, and the CAs above the end of a verified chain.

TLS ends a chain at the first CA that a `client_ca` or the bundle of a trust domain holds, even if that is an
intermediate. A revocation of its root must still cover the chain.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path

from msgspec.structs import replace

from qkms.pki.hierarchy import (
    Certificate,
    is_root_key,
    is_self_signed,
    is_signed_by,
    list_above,
    parse_certificates,
)
from qkms.pki.intermediates import Intermediate, read_intermediate
from qkms.tls import TlsFilesError
from qkms.tls.reload import Reloader
from qkms_node.access.ca_bundles import read_bundle
from qkms_node.access.identity import ExternalNames
from qkms_node.ledger.certificates.records import CertificateId

Cas = tuple[Certificate, ...]


@dataclass(frozen=True)
class KnownCas:
    """The CAs that this node's files contain.

    Attributes:
        cluster: The CAs of `tls.ca`.
        listeners: For each `client_ca`, the names that its listener accepts, and its CAs.
        domains: The CAs of each foreign trust domain, by `trustDomains/NAME`.
    """

    cluster: Cas = ()
    listeners: Sequence[tuple[ExternalNames, Cas]] = ()
    domains: Mapping[str, Cas] = field(default_factory=dict)
    _above: dict[tuple[str, str], tuple[str, ...]] = field(default_factory=dict, compare=False)

    @cached_property
    def anchors(self) -> Cas:
        """The CAs at which a chain ends even if they are not roots."""
        files = (*(cas for _, cas in self.listeners), *self.domains.values())
        return tuple(dict.fromkeys(ca for cas in files for ca in cas))

    @cached_property
    def all(self) -> Cas:
        """Every CA."""
        return tuple(dict.fromkeys((*self.cluster, *self.anchors)))

    @cached_property
    def intermediates(self) -> tuple[Intermediate, ...]:
        """The nodes' CAs in `tls.ca`, which are those that the root's folder had recorded when it was copied."""
        return tuple(filter(None, (read_intermediate(ca.der) for ca in self.cluster)))

    def complete(self, certificate: CertificateId, anchor: str) -> CertificateId:
        """Adds the CAs above the end of a certificate's chain, whose fingerprint is `anchor`."""
        key = anchor, certificate.platform or ""
        if key not in self._above:
            self._above[key] = self._find_above(*key)
        missing = [each for each in self._above[key] if each not in certificate.issuers]
        return replace(certificate, issuers=(*certificate.issuers, *missing)) if missing else certificate

    def _find_above(self, fingerprint: str, platform: str) -> tuple[str, ...]:
        anchor = next((ca for ca in self.anchors if ca.fingerprint == fingerprint), None)
        if anchor is None or is_self_signed(anchor):
            return ()
        # Another domain's bundle only supplies keys. Its owner could certify any CA's key under a revoked CA.
        links = [*self.cluster, *(ca for _, cas in self.listeners for ca in cas), *self.domains.get(platform, ())]
        path = [anchor, *list_above(anchor, links)]
        open_ends = [each for each in path if not is_root_key(each, links)]
        last = [ca for ca in self.anchors if any(is_signed_by(each, ca) for each in open_ends)]
        return tuple(dict.fromkeys(ca.key_hash for ca in (*path[1:], *last)))


class CaFiles:
    """Keeps track of the CAs in this node's CA files as the files change.

    If a file is damaged, its previous CAs stay in force, as they do at a listener.
    """

    def __init__(
        self, cluster: Path, listeners: Sequence[tuple[ExternalNames, Path]] = (), domains: Mapping[str, Path] = {}
    ) -> None:
        self._cluster = _File(cluster, Path.read_bytes)
        self._listeners = [(names, _File(path, Path.read_bytes)) for names, path in listeners]
        self._domains = {name: _File(path, lambda each: read_bundle(each).pem) for name, path in domains.items()}
        self._known = KnownCas()
        self._read_s = -float("inf")

    def get_current(self, max_age_s: float = 0.0) -> KnownCas:
        """Returns the CAs that the files had at most `max_age_s` ago."""
        if time.monotonic() - self._read_s >= max_age_s:
            self._read_s = time.monotonic()
            known = KnownCas(
                self._cluster.get_current(),
                [(names, file.get_current()) for names, file in self._listeners],
                {name: file.get_current() for name, file in self._domains.items()},
            )
            if known != self._known:
                self._known = known
        return self._known


class _File:
    def __init__(self, path: Path, read: Callable[[Path], bytes]) -> None:
        self._cas: Cas | None = None
        self.get_current = Reloader([path], partial(self._load, path, read), lambda _: None).get_current

    def _load(self, path: Path, read: Callable[[Path], bytes]) -> Cas:
        try:
            self._cas = tuple(parse_certificates(read(path)))
        except FileNotFoundError:
            self._cas = ()
        except (OSError, ValueError, TlsFilesError) as error:
            if self._cas is not None:
                raise TlsFilesError(str(error)) from None
            self._cas = ()  # the listener reports it
        return self._cas
