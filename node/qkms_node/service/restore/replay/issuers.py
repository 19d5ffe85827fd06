"""Replays the changes of issuers, as far as they cannot let anybody else log in.

An issuer with other keys, claims or names than in the backup is removed: its old settings may be the ones that the
operator had to withdraw, and the new ones come from a file that may be forged.
"""

import msgspec

from qkms_node.ledger import commands as c
from qkms_node.ledger.history.rules import skip_lost_revisions
from qkms_node.ledger.issuers import rules
from qkms_node.ledger.issuers.records import IssuerSettings
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.records import Mutation


class _Update(msgspec.Struct):
    changes: c.IssuerChanges
    revoke_logins: bool


class IssuerReplay:
    """Changes the issuers of `state`."""

    METHODS = frozenset({"create_issuer", "update_issuer", "delete_issuer"})

    def __init__(self, state: State, now_ms: int) -> None:
        self._state = state
        self._unused = skip_lost_revisions(now_ms, state.revision, state.time_ms)
        self._applied: dict[str, Finding] = {}
        self._lost: dict[str, Finding] = {}

    def apply(self, record: Mutation) -> None:
        """Raises AuditBroken."""
        state = self._state
        name = record.resource_id
        resource = record.resource
        old = state.issuers.get(name)
        update = record.read_detail(_Update) if record.method == "update_issuer" else None
        if old and update and _only_narrows(old.settings, update.changes):
            settings = rules.merge(old.settings, update.changes)
            # No login of the lost cluster has this generation, so clients log in again.
            generation = max(self._unused, old.generation + 1) if update.revoke_logins else old.generation
            state.issuers[name] = msgspec.structs.replace(old, settings=settings, generation=generation)
            if update.revoke_logins:
                rules.drop_tokens(state, name)
            text = "updated, and its logins ended" if generation >= self._unused else "updated"
            self._applied[resource] = Finding(resource, text, record.time_ms)
            return
        if old:
            rules.delete_issuer(state, c.DeleteIssuer(c.Request("", b"", record.principal), name, 0))
            self._applied[resource] = Finding(resource, "deleted, and its logins ended", record.time_ms)
        if record.method == "delete_issuer":
            self._lost.pop(resource, None)
        else:
            text = "created or changed after the backup; create it again, with the settings in the audit log"
            self._lost[resource] = Finding(resource, text, record.time_ms)

    def finish(self, findings: Findings) -> None:
        """Reports the difference from the backup."""
        findings.applied += self._applied.values()
        findings.lost += self._lost.values()


def _only_narrows(old: IssuerSettings, changes: c.IssuerChanges) -> bool:
    new = rules.merge(old, changes)
    rest = msgspec.structs.replace(new, description=old.description, ttl_ms=old.ttl_ms)
    return rest == old and 0 < new.ttl_ms <= old.ttl_ms
