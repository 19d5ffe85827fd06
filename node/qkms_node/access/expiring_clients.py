"""Announces the end of the certificates with which clients and encryptors call this node.

The inventory alone cannot tell: it also has the certificates that were replaced, or whose owner is gone.
"""

import time
from dataclasses import dataclass
from datetime import UTC, datetime

from qkms.findings import Report
from qkms.pki.renewal import NOTICE, RENEW_AT, WARN_AT
from qkms_node.ledger.certificates.matching import find_revocation
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.state import State
from qkms_node.pki.expiry import describe_end

RENEWAL_TAKES_S = 86_400
REMEMBERED_S = 7 * 86_400
REPLACED_S = 300
"""How long a call counts if its principal has a certificate that lasts longer. Otherwise it is REMEMBERED_S."""
MAX_REMEMBERED = 1_000
MAX_NAMED = 3


def plan_notice(begin_s: float, end_s: float) -> float:
    """Returns the Unix time from which a call with this certificate causes a warning about its expiry.

    That time is after the certificate's renewal is due, so that its owner can renew it first.
    """
    lifetime_s = end_s - begin_s
    after_renewal_s = max(lifetime_s * RENEW_AT - RENEWAL_TAKES_S, lifetime_s * WARN_AT)
    return end_s - min(NOTICE.total_seconds(), after_renewal_s)


@dataclass(frozen=True)
class _Use:
    certificate: CertificateId
    expires_s: float
    last_s: float


class ExpiringClients:
    """Remembers the calls whose certificates end soon."""

    def __init__(self) -> None:
        self._uses: dict[str, _Use] = {}

    def note_call(self, certificate: CertificateId, expires_s: float) -> None:
        """Notes a call after the time of `plan_notice`."""
        if self._uses.pop(certificate.fingerprint, None) is None and len(self._uses) >= MAX_REMEMBERED:
            del self._uses[next(iter(self._uses))]
        self._uses[certificate.fingerprint] = _Use(certificate, expires_s, time.time())

    def list_findings(self, state: State) -> list[Report]:
        """Returns a finding that names the certificates in use that expire soonest, if any expire soon."""
        now_s = time.time()
        uses = sorted((use for use in self._uses.values() if _is_in_use(state, use, now_s)), key=_order)
        if not uses:
            return []
        named = [
            describe_end(
                f"certificate {use.certificate.serial} of {use.certificate.principal}",
                *(datetime.fromtimestamp(each, UTC) for each in (use.expires_s, now_s)),
            )
            for use in uses[:MAX_NAMED]
        ]
        more = f"; {len(uses) - MAX_NAMED} more end later" if len(uses) > MAX_NAMED else ""
        return [Report("client-certificate-expiring", "; ".join(named) + more)]


def _order(use: _Use) -> tuple[float, str]:
    return use.expires_s, use.certificate.fingerprint


def _is_in_use(state: State, use: _Use, now_s: float) -> bool:
    known = state.certificates.by_principal.get(use.certificate.principal, [])
    has_successor = any(expire_ms > use.expires_s * 1000 for expire_ms, _ in known[-1:])
    is_recent = now_s - use.last_s < (REPLACED_S if has_successor else REMEMBERED_S)
    return is_recent and find_revocation(state, use.certificate) is None
