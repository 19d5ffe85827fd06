"""Rules for issuers. A login leaves no record: its certificate names the issuer and its generation."""

from msgspec.structs import asdict, replace

from qkms_node.ledger.access.rules import find_record, require_new, require_revision
from qkms_node.ledger.commands import CreateIssuer, DeleteIssuer, IssuerChanges, Outcome, UpdateIssuer
from qkms_node.ledger.issuers.records import IssuerRecord, IssuerSettings, is_https_url
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import Refusal, State


@applies(CreateIssuer)
def create_issuer(state: State, command: CreateIssuer) -> Outcome:
    """Adds an issuer."""
    require_new("issuers", state.issuers, command.issuer_id)
    _require_source(command.settings)
    now_ms = state.time_ms
    revision = state.revision + 1
    return _store(state, IssuerRecord(command.issuer_id, command.settings, revision, now_ms, now_ms, revision))


@applies(UpdateIssuer)
def update_issuer(state: State, command: UpdateIssuer) -> Outcome:
    """Changes an issuer's settings."""
    old = _find(state, command)
    settings = merge(old.settings, command.changes)
    _require_source(settings)
    record = replace(old, settings=settings, update_ms=state.time_ms, revision=state.revision + 1)
    if command.revoke_logins:
        record = replace(record, generation=record.revision)
        drop_tokens(state, old.issuer_id)
    return _store(state, record)


@applies(DeleteIssuer)
def delete_issuer(state: State, command: DeleteIssuer) -> Outcome:
    """Removes an issuer."""
    drop_tokens(state, _find(state, command).issuer_id)
    del state.issuers[command.issuer_id]
    state.access_revision = state.revision + 1
    return Outcome(state.revision + 1, changed=True)


def merge(settings: IssuerSettings, changes: IssuerChanges) -> IssuerSettings:
    """Returns the settings with the changes applied.

    An issuer has one source of keys. So setting `jwks` clears `jwks_url` and `ca`, and setting `jwks_url` clears
    `jwks`.
    """
    given = {name: value for name, value in asdict(changes).items() if value is not None}
    replaced = {"jwks_url": "", "ca": ""} if changes.jwks else {"jwks": ""} if changes.jwks_url else {}
    return replace(settings, **replaced | given)


def _require_source(settings: IssuerSettings) -> None:
    if settings.jwks and (settings.jwks_url or settings.ca):
        raise Refusal("INVALID_FIELD", "settings.jwks: nodes fetch nothing with it, so leave out jwks_url and ca")
    if not (settings.jwks or settings.jwks_url or is_https_url(settings.url)):
        raise Refusal(
            "INVALID_FIELD", "settings.url: is no https:// URL for discovery; give the keys by jwks or jwks_url"
        )


def _find(state: State, command: UpdateIssuer | DeleteIssuer) -> IssuerRecord:
    record = find_record("issuers", state.issuers, command.issuer_id)
    require_revision("issuers", command.issuer_id, record.revision, command.expected_revision)
    return record


def _store(state: State, record: IssuerRecord) -> Outcome:
    state.issuers[record.issuer_id] = record
    state.access_revision = record.revision
    return Outcome(record.revision, changed=True, issuer=record)


def drop_tokens(state: State, issuer_id: str) -> None:
    """Deletes the access tokens that came from the issuer's logins."""
    name = f"issuers/{issuer_id}"
    ended = [key for key, each in state.tokens.items() if each.certificate and each.certificate.platform == name]
    for token_id in sorted(ended):
        del state.tokens[token_id]
