"""Rules for the inventory: the certificates that nodes have issued, met, or been told of, until they expire.

Like the memory of requests, it changes without a new revision or an audit record: it only notes what the call logs
show. At a limit, a certificate that the cluster has issued replaces the one that expires first. One that a node
has only met is left out, so that nobody can push others out by presenting many.
"""

from msgspec.structs import replace

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.certificates.records import CertificateRecord, Source
from qkms_node.ledger.commands import Outcome, RecordCertificates, ReportedCertificate
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State

MAX_CERTIFICATES = 50_000
MAX_EXTERNAL = 25_000
"""Of those, how many may come from the listeners' own CAs."""
MAX_CERTIFICATES_OF_ONE = 1_000
PRUNED_AT_ONCE = 500


@applies(RecordCertificates)
def record_certificates(state: State, command: RecordCertificates) -> Outcome:
    """Removes expired certificates, and adds the reported ones."""
    for expire_ms, fingerprint in state.certificates.by_expiry[:PRUNED_AT_ONCE]:
        if expire_ms <= state.time_ms:
            del state.certificates[fingerprint]
    for reported in command.certificates:
        if reported.expire_ms > state.time_ms:
            _record(state, command.node_id, reported)
    return Outcome(state.revision)


def find_member_certificate(state: State, node_id: str) -> CertificateRecord | None:
    """The certificate that a member last reported as its own, or None."""
    own = (state.certificates[fingerprint] for fingerprint in state.certificates.in_use.get(node_id, ()))
    return max(own, key=lambda record: (record.in_use_ms, record.id.fingerprint), default=None)


def _record(state: State, node_id: str, reported: ReportedCertificate) -> None:
    table, certificate = state.certificates, reported.id
    predecessor, record = table.get(reported.renews), table.get(certificate.fingerprint)
    if record is None:
        if not _make_room(state, reported):
            return
        record = CertificateRecord(
            certificate, reported.expire_ms, reported.source, node_id, state.time_ms, certificate.issuers
        )
    # Its first use may be reported before its issue.
    record = replace(record, source=max(record.source, reported.source))
    if predecessor is not None:
        record = replace(record, known_ms=predecessor.known_ms, first_issuers=predecessor.first_issuers)
    if reported.is_own:
        record = replace(record, node_id=node_id, in_use_ms=state.time_ms)
    table[certificate.fingerprint] = record


def _make_room(state: State, reported: ReportedCertificate) -> bool:
    table, principal = state.certificates, reported.id.principal
    if principal.startswith(EXTERNAL) and table.counts["external"][True] >= MAX_EXTERNAL:
        return False
    rivals = table.by_principal.get(principal, [])
    if len(rivals) < MAX_CERTIFICATES_OF_ONE and len(table) < MAX_CERTIFICATES:
        return True
    if reported.source is Source.FIRST_USE and not reported.is_own:
        return False
    _, fingerprint = (rivals or table.by_expiry)[0]
    del table[fingerprint]
    return True
