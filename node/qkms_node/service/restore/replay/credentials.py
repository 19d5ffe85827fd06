"""Replays the end of certificates, tokens, grants, sessions and the recovery key, and the renewals of tokens."""

import msgspec
from msgspec.structs import replace

from qkms.audit import AuditBroken
from qkms_node.ledger import commands as c
from qkms_node.ledger.access import rules, tokens
from qkms_node.ledger.certificates.matching import parse_name
from qkms_node.ledger.certificates.records import RevocationRecord
from qkms_node.ledger.certificates.revocations import add_revocation
from qkms_node.ledger.roots.exposure import mark_exposed
from qkms_node.ledger.roots.recovery import drop_recovery
from qkms_node.ledger.sessions.rules import close_session
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.records import Mutation, Number

_ENDS = frozenset({"revoke_token", "evict_access_token", tokens.EXPIRE, "revoke_grant", rules.EXPIRE_GRANT})


class _Detail(msgspec.Struct):
    principal: str = ""
    ttl_ms: Number = 0
    has_secret: bool = False


class CredentialReplay:
    """Changes the tokens, grants, sessions and recovery key of `state`."""

    METHODS = frozenset(
        {
            *_ENDS,
            "create_token",
            "renew_token",
            "create_grant",
            "close_session",
            "set_recovery",
            "remove_recovery",
            "expose_roots",
            "revoke_certificates",
        }
    )

    def __init__(self, state: State, now_ms: int) -> None:
        self._state = state
        self._now_ms = now_ms
        self._applied: dict[str, Finding] = {}
        self._lost: dict[str, Finding] = {}
        self._recovery_ms = 0

    def apply(self, record: Mutation) -> None:
        """Raises Refusal, AuditBroken."""
        state = self._state
        name = record.resource_id
        detail = record.read_detail(_Detail) or _Detail()
        match record.method:
            case "create_token" if detail.principal != record.principal:  # a client repeats a login by itself
                whose = f"for {detail.principal} " if detail.principal else ""
                self._note(self._lost, record, f"created {whose}by {record.principal}")
            case "create_grant":
                self._note(self._lost, record, f"created by {record.principal}")
            case "renew_token" if token := state.tokens.get(name):
                ttl_ms = min(detail.ttl_ms or token.ttl_ms, token.ttl_ms)
                expire_ms = tokens.expiry_after(token, min(record.time_ms, self._now_ms), ttl_ms)
                state.tokens[name] = replace(token, expire_ms=expire_ms)
            case "close_session" if session := state.sessions.get(name):
                close_session(state, c.CloseSession(c.Request("", b"", session.initiator), name))
            case "revoke_certificates":
                self._revoke_certificates(record)
            case "set_recovery":
                self._drop_recovery_key(record)
                if not detail.has_secret:
                    mark_exposed(state)
            case "remove_recovery" if state.recovery:
                self._drop_recovery_key(record)
            case "expose_roots":
                mark_exposed(state)
            case method if method in _ENDS:
                self._end(record)

    def finish(self, findings: Findings) -> None:
        """Reports what was revoked, and what is lost."""
        findings.applied += self._applied.values()
        findings.lost += self._lost.values()
        if self._recovery_ms:
            text = "the recovery key was replaced, so the cluster has none; run `qkms recovery init`"
            findings.unapplied.append(Finding("recovery", text, self._recovery_ms))

    def _end(self, record: Mutation) -> None:
        self._lost.pop(record.resource, None)
        if record.resource.startswith("tokens/"):
            if token := self._state.tokens.get(record.resource_id):
                tokens.drop_with_descendants(self._state, token)
            holder = token.principal if token else ""
        else:
            grant = self._state.grants.pop(record.resource_id, None)
            holder = grant.grantee if grant else ""
        if holder and record.method.startswith("revoke_"):
            self._note(self._applied, record, f"revoked, was for {holder}")

    def _revoke_certificates(self, record: Mutation) -> None:
        try:
            selector = parse_name(record.resource)
        except ValueError as error:
            raise AuditBroken(record.n, f"is invalid: {error}") from None
        revocation = RevocationRecord(selector, "replayed from the audit log", record.principal, record.time_ms)
        if add_revocation(self._state, revocation):
            rest = (
                "; it keeps only the certificates that the backup knows" if selector.keep_known_before_ms else ""
            )
            self._note(self._applied, record, f"revoked{rest}")

    def _drop_recovery_key(self, record: Mutation) -> None:
        """Removes the backup's recovery key, which was replaced or removed after the backup.

        Its shares may have been stolen, and must not open future roots.
        """
        state = self._state
        self._recovery_ms = record.time_ms
        for set_id in state.recovery:
            self._applied["recovery"] = Finding("recovery", f"set {set_id} removed", record.time_ms)
        drop_recovery(state)

    @staticmethod
    def _note(findings: dict[str, Finding], record: Mutation, text: str) -> None:
        findings[record.resource] = Finding(record.resource, text, record.time_ms)
