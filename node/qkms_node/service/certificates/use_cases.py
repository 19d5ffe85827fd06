"""Revokes certificates, and lists revocations and the inventory."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice

from msgspec.structs import replace

from qkms_node.access.guard import Guard
from qkms_node.audit.trail import trail
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.certificates.matching import find_revocation, format_name, key_of
from qkms_node.ledger.certificates.records import (
    CertificateId,
    CertificateRecord,
    RevocationRecord,
    Selector,
    Source,
)
from qkms_node.ledger.commands import Outcome, RevokeCertificates
from qkms_node.ledger.state import State
from qkms_node.service.access.authorization import admit
from qkms_node.service.certificates.impact import Impact, assess
from qkms_node.service.certificates.inventory import Inventory
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.ledger.freshness import LINEARIZABLE, Consistency, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore


@dataclass(frozen=True)
class CertificateView:
    """An entry of the inventory, and the name of a revocation that covers it, if any."""

    record: CertificateRecord
    revocation: str


class Revocations:
    """The use cases of CertificateService. `admins`: the patterns of `access.admin`."""

    def __init__(
        self,
        admins: tuple[str, ...],
        guard: Guard,
        inventory: Inventory,
        store: LedgerStore,
        proposer: Proposer,
        versions: ClusterVersions,
        freshness: Freshness,
        now_ms: Callable[[], int],
    ) -> None:
        self._admins = admins
        self._guard = guard
        self._inventory = inventory
        self._store = store
        self._proposer = proposer
        self._versions = versions
        self._freshness = freshness
        self._now_ms = now_ms

    async def revoke(
        self, command: RevokeCertificates, caller: CertificateId | None, *, force: bool, dry_run: bool
    ) -> tuple[Outcome, Impact]:
        """Revokes, or only assesses the revocation. Raises QkmsError, such as REVOCATION_UNSAFE."""
        await admit(self._guard, self._freshness, LINEARIZABLE, command.request.principal, "certificates.revoke")
        self._versions.check(command)  # a dry run too
        await self._inventory.flush()
        with self._store.view() as state:
            selector = self.fix_times(state, command.selector)
            impact = assess(state, selector, caller, self._admins)
            is_retry = command.request.request_id in state.requests
        if (call := trail.get()) is not None and not dry_run:
            call.resource = format_name(selector)
        if impact.obstacle and not is_retry:
            raise QkmsError("REVOCATION_UNSAFE", f"nothing was revoked: {impact.obstacle}")
        if dry_run:
            record = RevocationRecord(selector, command.reason, command.request.principal, 0)
            return Outcome(self._store.revision, revocation=record), impact
        if impact.risks and not (force or is_retry):
            raise QkmsError(
                "REVOCATION_UNSAFE",
                f"nothing was revoked: {'; '.join(impact.risks)}. To revoke anyway, use force (--yes)",
            )
        return await self._proposer.execute(replace(command, selector=selector)), impact

    def fix_times(self, state: State, selector: Selector) -> Selector:
        """Replaces "now" by a time, which the audit record then has. Raises InvalidField."""
        now_ms = max(self._now_ms(), state.time_ms) + 1
        if selector.issued_before_ms > now_ms:
            raise InvalidField("selector.issued_before", "is in the future; leave it out to revoke up to now")
        if selector.principal and not selector.serial:
            return replace(selector, issued_before_ms=selector.issued_before_ms or now_ms)
        return replace(selector, keep_known_before_ms=min(selector.keep_known_before_ms, now_ms))

    async def page_revocations(
        self, principal: str, after: str, limit: int, wanted: Consistency
    ) -> list[tuple[str, RevocationRecord]]:
        """Returns up to `limit` revocations with their keys, after the key `after`. Raises QkmsError."""
        await admit(self._guard, self._freshness, wanted, principal, "certificates.list")
        with self._store.view() as state:
            records = [state.revocations[key] for key in islice(state.revocations.after(after), limit)]
        return [(key_of(record.selector), record) for record in records]

    async def page_certificates(
        self, principal: str, owner: str, after: str, limit: int, wanted: Consistency
    ) -> list[CertificateView]:
        """Returns up to `limit` certificates by fingerprint, after `after`; only those of `owner`, if given."""
        await admit(self._guard, self._freshness, wanted, principal, "certificates.list")
        with self._store.view() as state:
            table = state.certificates
            owned = sorted(name for _, name in table.by_principal.get(owner, ()) if name > after)
            return [_view(state, table[name]) for name in islice(owned if owner else table.after(after), limit)]

    async def register(self, principal: str, certificates: Sequence[bytes]) -> CertificateView:
        """Adds a certificate (DER, then its intermediates) to the inventory. Raises QkmsError."""
        await admit(self._guard, self._freshness, LINEARIZABLE, principal, "certificates.register")
        reported = self._inventory.describe(certificates, Source.REGISTERED)
        if reported is None:
            raise InvalidField(
                "certificate",
                "is not a valid client certificate of a CA that this node trusts; or it is that of a platform "
                "identity, which the inventory does not hold",
            )
        if (call := trail.get()) is not None:
            call.resource, call.subject = f"certificates/{reported.id.serial}", reported.id.principal
        await self._inventory.record(reported)
        with self._store.view() as state:
            record = state.certificates.get(reported.id.fingerprint)
            if record is None:
                raise InvalidField("certificate", "has expired by the leader's clock, or the inventory is full")
            return _view(state, record)


def _view(state: State, record: CertificateRecord) -> CertificateView:
    revocation = find_revocation(state, record.id)
    return CertificateView(record, format_name(revocation.selector) if revocation else "")
