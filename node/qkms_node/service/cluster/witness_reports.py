"""The only commands that a leader accepts from a witness: its reports about itself. Pure.

The witness may run other code, and a command that raises in `apply` stops every node. So this checks each field
that a rule reads, or that could name another member's record.
"""

import re
import tomllib
from uuid import UUID

from qkms.audit import AuditPublicKey
from qkms.serials import parse_serial
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.members.cluster_version import cluster_version, required_version
from qkms_node.ledger.state import State
from qkms_node.pki.csr import node_uri
from qkms_node.service.audit.anchoring import make_own_request

MAX_BYTES = 64 * 1024
MAX_CERTIFICATES = 500
"""The most certificates that one witness may have in the inventory. The inventory's own limits do not apply to a
node's own certificates."""
_MAX_RECORDS = 2**62
_LAST_DATE_MS = 253_402_300_799_000
"""The end of the year 9999, for X.509 and Python alike."""
_SHA256 = re.compile("[0-9a-f]{64}")


def is_own_report(state: State, trust_domain: str, witness: str, data: bytes) -> bool:
    """Whether `data` is a command that this witness may propose."""
    if len(data) > MAX_BYTES or witness not in state.members:
        return False
    try:
        command = c.decode_command(data)
        is_own = _is_own(state, witness, node_uri(trust_domain, witness), command)
    except c.UnknownCommand, ValueError, RecursionError:
        return False
    return is_own and required_version(command) <= cluster_version(state)


def _is_own(state: State, witness: str, principal: str, command: c.AnyCommand) -> bool:
    """Raises ValueError for a malformed field."""
    match command:
        case c.ReportSettings():
            tomllib.loads(command.settings.inherited)
            return command.node_id == witness
        case c.ReportAttachment(attachment=own):
            return own.node_id == witness and not (own.kmes or own.identities or own.links)
        case c.RegisterAuditKey():
            key = AuditPublicKey(command.ed25519_public, command.mldsa65_public)
            has_sizes = (len(key.ed25519), len(key.mldsa65)) == (32, 1952)
            return command.node_id == witness and has_sizes and command.audit_key_id == key.key_id
        case c.AnchorAudit(anchor=anchor):
            # With another fingerprint, a later request of somebody else could be answered from memory.
            is_own = command.request == make_own_request(principal, str(UUID(command.request.request_id)))
            return is_own and anchor.node_id == witness and 0 <= anchor.length < _MAX_RECORDS
        case c.RecordCertificates():
            known = len(state.certificates.by_principal.get(principal, ()))
            return (
                command.node_id == witness
                and not command.uses
                and known + len(command.certificates) <= MAX_CERTIFICATES
                and all(_is_own_certificate(state, principal, each) for each in command.certificates)
            )
        case _:
            return False


def _is_own_certificate(state: State, principal: str, reported: c.ReportedCertificate) -> bool:
    own = reported.id
    touched = (state.certificates.get(fingerprint) for fingerprint in (own.fingerprint, reported.renews))
    return (
        reported.is_own
        and own
        == CertificateId(own.fingerprint, parse_serial(own.serial), principal, own.first_issue_ms, own.issuers)
        and bool(own.issuers)
        and all(_SHA256.fullmatch(digest) for digest in (own.fingerprint, *own.issuers))
        and 0 <= own.first_issue_ms <= reported.expire_ms <= _LAST_DATE_MS
        and all(record is None or record.id.principal == principal for record in touched)
    )
