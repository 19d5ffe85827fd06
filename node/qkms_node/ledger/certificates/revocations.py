"""Rules for revocations. No command removes one, and their number has no limit."""

from qkms_node.ledger.access.audit import record_effect
from qkms_node.ledger.access.records import TokenRecord
from qkms_node.ledger.certificates.matching import covers, key_of, node_principal
from qkms_node.ledger.certificates.records import RevocationRecord, Selector
from qkms_node.ledger.commands import Outcome, Request, RevokeCertificates
from qkms_node.ledger.members.cluster_version import RECOVERY, cluster_version
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State


@applies(RevokeCertificates)
def revoke_certificates(state: State, command: RevokeCertificates) -> Outcome:
    """Adds a revocation, unless an earlier one of its kind covers as much."""
    record = RevocationRecord(command.selector, command.reason, command.request.principal, state.time_ms)
    if not add_revocation(state, record):
        return Outcome(
            state.revision, note="already revoked", revocation=state.revocations[key_of(record.selector)]
        )
    for selector in list_selectors(state, command.selector)[1:]:
        _revoke_too(state, selector, "renewed from a certificate of a revoked CA", command.request)
    return Outcome(state.revision + 1, changed=True, revocation=record)


def revoke_member(state: State, node_id: str, request: Request) -> None:
    """Revokes the certificates that a removed member has now. One that it gets by joining again is valid."""
    if cluster_version(state) >= RECOVERY:
        selector = Selector(principal=node_principal(node_id), issued_before_ms=state.time_ms)
        _revoke_too(state, selector, "removed from the cluster", request)


def add_revocation(state: State, record: RevocationRecord) -> bool:
    """Stores a revocation and deletes the login tokens that it covers; returns False if it adds nothing."""
    key = key_of(record.selector)
    earlier = state.revocations.get(key)
    if earlier is not None and not _covers_more(record.selector, earlier.selector):
        return False
    state.revocations[key] = record
    state.access_revision = state.revision + 1
    for token in [token for token in state.tokens.values() if ends_token(state, record.selector, token)]:
        del state.tokens[token.token_id]
    return True


def ends_token(state: State, selector: Selector, token: TokenRecord) -> bool:
    """Whether a revocation ends a token. Logins from before cluster version 8 do not name their certificate."""
    if not token.is_login:
        return False
    return (
        covers(state, selector, token.certificate) if token.certificate else token.principal == selector.principal
    )


def list_selectors(state: State, selector: Selector) -> list[Selector]:
    """The selector, then those of the lineages that left a revoked CA by renewal, and are not to be kept."""
    moved = (
        Selector(serial=record.id.serial, principal=record.id.principal)
        for _, record in (sorted(state.certificates.items()) if selector.keep_known_before_ms else ())
        if selector.issuer in record.first_issuers
        and selector.issuer not in record.id.issuers
        and record.known_ms >= selector.keep_known_before_ms
    )
    return [selector, *{key_of(each): each for each in moved}.values()]


def _revoke_too(state: State, selector: Selector, reason: str, request: Request) -> None:
    """Adds a revocation that follows from a command, with an audit record of its own."""
    if add_revocation(state, RevocationRecord(selector, reason, request.principal, state.time_ms)):
        record_effect(state, RevokeCertificates(request, selector, reason))


def _covers_more(new: Selector, old: Selector) -> bool:
    return new.issued_before_ms > old.issued_before_ms or new.keep_known_before_ms < old.keep_known_before_ms
