"""Checks certificates against the revocations in this node's ledger.

A decision is as fresh as that ledger. Every call asks, so valid certificates are cached until the ledger's access
revision changes.

A login ends unless the ledger has its issuer in the same generation. If that generation lies beyond the ledger,
the node either lags, or has been restored to an earlier state. Until a read barrier tells which, calls are refused
with a retryable error.
"""

import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from functools import lru_cache

from qkms.pki.identifiers import read_identifiers
from qkms.tls import Chain
from qkms_node.errors import QkmsError, Unidentified
from qkms_node.ledger.certificates.matching import (
    LOGIN_ENDED,
    find_revocation,
    find_revocations,
    find_revoked_issuer,
    node_principal,
    read_node_id,
)
from qkms_node.ledger.certificates.records import CertificateId, RevocationRecord
from qkms_node.ledger.state import State
from qkms_node.pki.logins import read_login

MAX_CACHED = 65_536
RETRY_AFTER_S = 0.2
MARGIN_S = 0.5
"""How much the reported age of the ledger may be behind."""
_ALONE = State()

View = Callable[[], AbstractContextManager[State]]

_read = lru_cache(maxsize=4_096)(read_identifiers)


def identify_chain(chain: Chain, principal: str) -> CertificateId:
    """Identifies a verified certificate. One that is trusted by itself is its own issuer. Raises ValueError."""
    leaf, *cas = map(_read, chain.certificates)
    issuers = tuple(ca.key_hash for ca in cas or [leaf])
    fields = leaf.fingerprint, leaf.serial, principal, leaf.first_issue_ms, issuers
    if (login := read_login(chain.certificates[0])) is None:
        return CertificateId(*fields)
    issuer_id, generation = login
    return CertificateId(*fields, f"issuers/{issuer_id}", generation)


def read_begin(chain: Chain) -> float:
    """Returns the Unix time from which the peer's certificate is valid. Raises ValueError."""
    return _read(chain.certificates[0]).not_before_s


class RevocationCheck:
    """Checks certificates against the ledger's revocations. Use it only on the event loop.

    Args:
        view: Gives access to the ledger. Without it, nothing is revoked.
        is_within: Tells whether this node's ledger is at most the given number of seconds out of date.
    """

    def __init__(
        self, view: View = lambda: nullcontext(_ALONE), is_within: Callable[[float], bool] = lambda _: True
    ) -> None:
        self._view = view
        self._is_within = is_within
        self._ahead_since_s: dict[tuple[object, int], float] = {}
        self._revision = -1
        self._valid: set[CertificateId] = set()

    def find(self, certificate: CertificateId | None) -> RevocationRecord | None:
        """A revocation that covers the certificate, or None."""
        if certificate is None:
            return None
        with self._view() as state:
            if state.access_revision != self._revision or len(self._valid) >= MAX_CACHED:
                self._revision = state.access_revision
                self._valid = set()
            if certificate in self._valid:
                return None
            record = find_revocation(state, certificate)
            if record is LOGIN_ENDED and self._may_lag(state, certificate):
                return None
        if record is None:
            self._valid.add(certificate)
        return record

    def require_valid(self, certificate: CertificateId | None) -> None:
        """Raises Unidentified if the certificate is revoked; QkmsError TOO_STALE if this node cannot tell yet."""
        if certificate is None:
            return
        if (record := self.find(certificate)) is not None:
            raise Unidentified(describe_refusal(certificate, record))
        if certificate.generation and certificate not in self._valid:
            message = f"this node has not caught up with {certificate.platform}; retry, or ask another node"
            raise QkmsError("TOO_STALE", message, RETRY_AFTER_S)

    def find_issuer(self, cas: Iterable[bytes]) -> RevocationRecord | None:
        """Returns the revocation of one of these CAs (DER), or None.

        A revocation counts even if it exempts the certificates that were already known.
        """
        issuers = [_read(ca).key_hash for ca in cas]
        with self._view() as state:
            return find_revoked_issuer(state, issuers)

    def _may_lag(self, state: State, certificate: CertificateId) -> bool:
        """Whether the login's generation is ahead of this ledger, and the ledger may only be lagging."""
        if (generation := certificate.generation or 0) <= state.revision:
            return False
        if len(self._ahead_since_s) >= MAX_CACHED:
            self._ahead_since_s.clear()
        since_s = self._ahead_since_s.setdefault((certificate.platform, generation), time.monotonic())
        return not self._is_within(time.monotonic() - since_s - MARGIN_S)


def describe_refusal(certificate: CertificateId, record: RevocationRecord) -> str:
    """Tells the owner of a revoked certificate what to do. The reason is for operators only."""
    if record is LOGIN_ENDED:
        return f"an operator has deleted {certificate.platform}, or revoked its logins; log in again"
    remedy = "get a new one from its own CA" if certificate.platform else "ask an operator for a new one"
    if certificate.generation:
        remedy = "log in with a new token"
    return f"{describe_revocation(certificate, record)}; {remedy}"


def explain_peer_refusal(view: View, chain: Chain, principal: str) -> str:
    """Returns why Raft must refuse a member's certificate, or an empty text. It may be called from any thread.

    The revocation of a removed member's principal is ignored until the leader has taken the member out of the Raft
    configuration. That change may need the member's vote, and the member may be the leader itself.
    """
    certificate = identify_chain(chain, principal)
    node_id = read_node_id(principal)
    with view() as state:
        for record in find_revocations(state, certificate):
            if node_id in state.members or record.selector.principal != node_principal(node_id):
                return describe_revocation(certificate, record)
    return ""


def is_members_own(view: View, chain: Chain, node_id: str) -> bool:
    """Whether a member has reported this certificate as its own, or has reported none. Any thread may call it."""
    with view() as state:
        reported = state.certificates.in_use.get(node_id)
        return not reported or _read(chain.certificates[0]).fingerprint in reported


def describe_revocation(certificate: CertificateId, record: RevocationRecord) -> str:
    """Says when the certificate or its CA was revoked."""
    when = f"{datetime.fromtimestamp(record.revoke_ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"
    what = "the CA of certificate" if record.selector.issuer and not record.selector.serial else "certificate"
    return f"{what} {certificate.serial} of {certificate.principal or 'this client'} was revoked on {when}"
