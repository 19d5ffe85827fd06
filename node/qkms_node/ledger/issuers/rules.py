"""Rules for issuers. A login leaves no record: its certificate names the issuer and its generation."""

from msgspec.structs import replace

from qkms_node.ledger.access.rules import find_record, require_new, require_revision
from qkms_node.ledger.commands import CreateIssuer, DeleteIssuer, Outcome, UpdateIssuer
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State

COLLECTION = "issuers/"


@applies(CreateIssuer)
def create_issuer(state: State, command: CreateIssuer) -> Outcome:
    """Adds an issuer."""
    require_new("issuers", state.issuers, command.issuer_id)
    now_ms, revision = state.time_ms, state.revision + 1
    return _store(state, IssuerRecord(command.issuer_id, command.settings, revision, now_ms, now_ms, revision))


@applies(UpdateIssuer)
def update_issuer(state: State, command: UpdateIssuer) -> Outcome:
    """Replaces an issuer's settings."""
    old = _find(state, command)
    record = replace(old, settings=command.settings, update_ms=state.time_ms, revision=state.revision + 1)
    if command.revoke_logins:
        record = replace(record, generation=record.revision)
        _drop_tokens(state, old)
    return _store(state, record)


@applies(DeleteIssuer)
def delete_issuer(state: State, command: DeleteIssuer) -> Outcome:
    """Removes an issuer."""
    _drop_tokens(state, _find(state, command))
    del state.issuers[command.issuer_id]
    state.access_revision = state.revision + 1
    return Outcome(state.revision + 1, changed=True)


def _find(state: State, command: UpdateIssuer | DeleteIssuer) -> IssuerRecord:
    record = find_record("issuers", state.issuers, command.issuer_id)
    require_revision("issuers", command.issuer_id, record.revision, command.expected_revision)
    return record


def _store(state: State, record: IssuerRecord) -> Outcome:
    state.issuers[record.issuer_id] = record
    state.access_revision = record.revision
    return Outcome(record.revision, changed=True, issuer=record)


def _drop_tokens(state: State, issuer: IssuerRecord) -> None:
    """Deletes the access tokens that came from the issuer's logins."""
    name = COLLECTION + issuer.issuer_id
    ended = [key for key, each in state.tokens.items() if each.certificate and each.certificate.platform == name]
    for token_id in sorted(ended):
        del state.tokens[token_id]
