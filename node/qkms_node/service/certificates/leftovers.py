"""Lists what the holder of a revoked certificate may have left behind to keep its access. Changes nothing.

`ACCESS` declares for each table of the ledger whether its records give access, and if so, how to find who made
one and who holds it. Most have a life of their own, so a revocation only lists them.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass
from functools import cached_property, partial

from qkms.audit import fields_of
from qkms_node.ledger.access.patterns import matches
from qkms_node.ledger.certificates.matching import read_node_id
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.ledger.state import State

_RECOVERY = "recovery"
_CLAIM = re.compile(r"\{[^{}]+\}")
_CHANGE = re.compile(rb'"method":"(?:(?:create|update)_(?:issuer|policy|role)|set_recovery)"')


@dataclass(frozen=True)
class Suspects:
    """The principals that a revocation concerns, and what they could do.

    Attributes:
        since_ms: When the first of their covered lineages began; 0 if that is unknown.
        may_forge: Whether they had a CA's key, and so may have acted under other names.
        ended: The names of the records that end with the revocation.
        allows: Tells whether a principal is allowed an action now.
    """

    principals: set[str]
    since_ms: int
    may_forge: bool
    is_covered: Callable[[CertificateId], bool]
    ended: Container[str]
    allows: Callable[[str, str], bool]


class _Search:
    """Attributes the records of one state."""

    def __init__(self, state: State, suspects: Suspects) -> None:
        self._state = state
        self._suspects = suspects

    def list_join_tokens(self) -> Iterable[str]:
        """Yields the join tokens that a suspect may have created.

        A thief can get a join token for any member. Older tokens name no author, so they are all listed.
        """
        suspects = self._suspects
        for token in self._state.join_tokens.values():
            if suspects.may_forge or not token.invited_by or token.invited_by in suspects.principals:
                yield f"joinTokens/{token.node_id}"

    def list_members(self) -> Iterable[str]:
        members = self._state.members.values()
        return (f"members/{each.node_id}" for each in members if each.added_by in self._suspects.principals)

    def list_grants(self) -> Iterable[str]:
        grants = self._state.grants.values()
        return (f"grants/{each.grant_id}" for each in grants if each.grantor in self._suspects.principals)

    def list_tokens(self) -> Iterable[str]:
        suspects = self._suspects
        for token in self._state.tokens.values():
            if (
                suspects.is_covered(token.certificate)
                if token.certificate
                else token.issuer in suspects.principals
            ):
                yield f"tokens/{token.token_id}"

    def list_held_join_tokens(self) -> Iterable[str]:
        nodes = set(map(read_node_id, self._suspects.principals))
        return (f"joinTokens/{each.node_id}" for each in self._state.join_tokens.values() if each.node_id in nodes)

    def list_held_grants(self) -> Iterable[str]:
        grants = self._state.grants.values()
        return (f"grants/{each.grant_id}" for each in grants if each.grantee in self._suspects.principals)

    def list_held_tokens(self) -> Iterable[str]:
        """Yields the tokens that stand for a suspect, except logins.

        A login ends with its certificate. If that certificate stays valid, the impact already lists it.
        """
        for token in self._state.tokens.values():
            is_login = token.certificate and token.certificate.principal == token.principal
            if token.principal in self._suspects.principals and not is_login:
                yield f"tokens/{token.token_id}"

    def list_held_issuers(self) -> Iterable[str]:
        """Yields the issuers through which a suspect could log in again."""
        for issuer in self._state.issuers.values():
            pattern = _CLAIM.sub("*", issuer.settings.principal)
            if any(matches(pattern, principal) for principal in self._suspects.principals):
                yield f"issuers/{issuer.issuer_id}"

    def list_changed(self, collection: str) -> Iterable[str]:
        """Yields the issuers, policies or roles that a suspect may have created or updated.

        These records do not name their author, and an update can give as much access as a new record.
        """
        may_manage = self._may_do(f"{collection}.create", f"{collection}.update")
        for identifier, record in getattr(self._state, collection).items():
            if self._is_suspect(name := f"{collection}/{identifier}", record.update_ms, may_manage):
                yield name

    def list_recovery(self) -> Iterable[str]:
        for record in self._state.recovery.values():
            if self._is_suspect(_RECOVERY, record.create_ms, self._may_do("recovery.set")):
                yield f"{_RECOVERY}/{record.set_id}"

    def _is_suspect(self, name: str, update_ms: int, may_manage: bool) -> bool:
        """Whether a suspect may have created or changed the record `name`.

        The audit records in the ledger name the authors of recent changes. An older change has no known author, so
        it counts if it could be from the suspects' time and they are allowed to make it (`may_manage`).
        """
        authors, created, start_ms = self._history
        if not self._suspects.principals.isdisjoint(authors.get(name, ())):
            return True
        return may_manage and name not in created and self._suspects.since_ms <= min(start_ms, update_ms)

    def _may_do(self, *actions: str) -> bool:
        """Whether a suspect is allowed one of these actions, or could have allowed itself one.

        Whoever manages policies or roles can give itself any action, and take it away again afterwards.
        """
        every = (*actions, "policies.create", "policies.update", "roles.create", "roles.update")
        return any(self._suspects.allows(name, action) for name in self._suspects.principals for action in every)

    @cached_property
    def _history(self) -> tuple[dict[str, set[str]], set[str], int]:
        """Reads the audit records that the ledger still has.

        Returns the authors of the changes to each resource since `since_ms`, the resources whose creation is among
        the records, and the time of the oldest record.
        """
        audit = self._state.audit
        authors: dict[str, set[str]] = defaultdict(set)
        created = set()
        for fields in map(fields_of, filter(_CHANGE.search, audit)):
            name = _RECOVERY if fields["method"] == "set_recovery" else fields["resource"]
            if not fields["method"].startswith("update_"):
                created.add(name)
                authors[name].clear()
            if fields["time_ms"] >= self._suspects.since_ms:
                authors[name].add(fields["principal"])
        return authors, created, fields_of(audit[0])["time_ms"] if audit else self._state.time_ms


_Lister = Callable[[_Search], Iterable[str]]


@dataclass(frozen=True)
class _Access:
    """How to search one table whose records give access.

    Attributes:
        made: Lists the records that the suspects have made.
        held: Lists the records that the suspects hold, or is a text that says why no such list is needed.
    """

    made: _Lister
    held: _Lister | str

    def list_names(self, search: _Search) -> list[str]:
        return sorted({*self.made(search), *(self.held(search) if callable(self.held) else ())})


_BY_NAME = "it is meant for the principal's next certificate too, and allows nothing without a credential"
_BY_RULES = "only rules open them, and every call is authenticated and decided anew"
_FOR_PARTIES = "only the parties that they name collect them, with a valid credential"
_FOR_NODES = "they concern only members, which `members` lists"
_BOOKKEEPING = "they authenticate nobody, and allow nothing"

ACCESS: dict[str, _Access | str] = {
    # The gravest first, because a response has room for only so many.
    "join_tokens": _Access(_Search.list_join_tokens, _Search.list_held_join_tokens),
    "members": _Access(_Search.list_members, "a member acts by its certificate, and losing that is a risk"),
    "recovery": _Access(_Search.list_recovery, "people hold the shares, and the ledger does not know them"),
    "issuers": _Access(partial(_Search.list_changed, collection="issuers"), _Search.list_held_issuers),
    "grants": _Access(_Search.list_grants, _Search.list_held_grants),
    "tokens": _Access(_Search.list_tokens, _Search.list_held_tokens),
    "roles": _Access(partial(_Search.list_changed, collection="roles"), _BY_NAME),
    "policies": _Access(partial(_Search.list_changed, collection="policies"), _BY_NAME),
    "certificates": "the impact lists those that remain by themselves",
    "revocations": "they only end access",
    "tenants": "they only hold quotas",
    **dict.fromkeys(("keys", "versions", "mounts", "chains", "graces", "wrappings", "tombstones"), _BY_RULES),
    **dict.fromkeys(("suspensions", "postponements"), _BOOKKEEPING),
    **dict.fromkeys(("sessions", "sae_keys"), _FOR_PARTIES),
    **dict.fromkeys(("roots", "nodes", "member_settings", "handovers", "declarations", "attachments"), _FOR_NODES),
    **dict.fromkeys(("requests", "audit_keys", "anchors", "former_members", "cluster_versions"), _BOOKKEEPING),
    **dict.fromkeys(("unconfirmed", "rotation_due", "awaiting_qkd", "compromises", "partner_keys"), _BOOKKEEPING),
    **dict.fromkeys(("qkd_key_epochs", "link_alarms", "root_refusals", "exposures"), _BOOKKEEPING),
    **dict.fromkeys(
        ("restores", "restore_parts", "histories", "branch_marks", "backups", "rewinds"), _BOOKKEEPING
    ),
}
"""By table: what lists the suspects' records, or why no record in it needs to be listed."""


def list_leftovers(state: State, suspects: Suspects) -> list[str]:
    """The names of the records that stay in effect."""
    search = _Search(state, suspects)
    found = (name for each in ACCESS.values() if isinstance(each, _Access) for name in each.list_names(search))
    return [name for name in found if name not in suspects.ended]
