"""Works out what a revocation would end and what it would leave, from the inventory. Changes nothing."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.access.tokens import list_lineage
from qkms_node.ledger.certificates.holdings import list_holdings, list_issued
from qkms_node.ledger.certificates.inventory import find_member_certificate
from qkms_node.ledger.certificates.matching import any_covers, find_revocation, read_node_id
from qkms_node.ledger.certificates.records import CertificateId, CertificateRecord, Selector, Source
from qkms_node.ledger.certificates.revocations import (
    find_replaced,
    find_selectors,
    list_ended_invitations,
    list_ended_logins,
)
from qkms_node.ledger.clock.rules import find_open_rewind
from qkms_node.ledger.state import State, voters
from qkms_node.service.certificates.leftovers import Suspects, list_leftovers
from qkms_node.service.certificates.resolution import Resolution

SKEW_MS = 300_000
"""How far the clock of a CA may be ahead."""

BEHIND = (
    "the ledger has had a later time than now. If the nodes' clocks are behind, this misses what was issued "
    "last: correct them, and repeat the revocation"
)


@dataclass(frozen=True)
class Impact:
    """See RevocationImpact in the protocol. `obstacle`: why even `force` does not help; empty if it does."""

    revoked: list[CertificateRecord]
    remaining: list[CertificateRecord]
    ended_logins: int
    ended: list[str]
    leftovers: list[str]
    risks: list[str]
    obstacle: str
    warnings: list[str]
    is_recognised: bool


def assess(
    state: State,
    resolution: Resolution,
    caller: CertificateId | None,
    admins: tuple[str, ...],
    allows: Callable[[str, str], bool],
    administrators: Sequence[str] = (),
) -> Impact:
    """The impact of a revocation that `caller` requests.

    `admins`: the patterns of `access.admin`. `allows`: whether a principal has an action.
    `administrators`: see RevokeCertificates.
    """
    selector = resolution.selectors[0]
    selectors = {key: each for named in resolution.selectors for key, each in find_selectors(state, named).items()}
    cas = {each.issuer for each in resolution.selectors if not each.serial} - {""}

    def is_covered(certificate: CertificateId | None) -> bool:
        return certificate is not None and any_covers(state, selectors, certificate)

    revoked: list[CertificateRecord] = []
    valid: list[CertificateRecord] = []
    for record in sorted(state.certificates.values(), key=lambda each: (each.id.principal, each.expire_ms)):
        if record.expire_ms > state.time_ms and is_covered(record.id):
            revoked.append(record)
        elif record.expire_ms > state.time_ms and find_revocation(state, record.id) is None:
            valid.append(record)
    principals = {selector.principal, *(record.id.principal for record in revoked)} - {""}

    in_use = {node_id: _find_in_use(state, node_id) for node_id in state.members}
    # Of the members that have not reported their certificate, assume the worst.
    suspected = voters(state) if cas else {read_node_id(selector.principal)}
    members = sorted(n for n, own in in_use.items() if (is_covered(own) if own else n in suspected))
    lost = {*members, *(n for n, own in in_use.items() if own and find_revocation(state, own))}

    may_be_behind = bool(selector.issued_before_ms and find_open_rewind(state, state.time_ms))
    risks = [*resolution.risks, *list_lockouts(state, resolution)]
    if find_replaced(state, selector):
        risks.append(
            "it replaces a revocation of that principal whose time is in the future, so make sure that the nodes' "
            "clocks are right"
        )
    if is_covered(caller):
        risks.append("it covers your own certificate")
    if _has_admin(admins, principals) and not _has_admin(admins, (record.id.principal for record in valid)):
        risks.append("no administrator of the configuration has another known certificate")
    if members:
        risks.append(f"it cuts {', '.join(members)} off from the cluster")

    logins = list_ended_logins(state, selectors)
    invited = list_ended_invitations(state, selectors)
    holdings = list(
        dict.fromkeys([*list_holdings(state, selector), *list_issued(state, selectors, administrators)])
    )
    ended = {*holdings, *(f"tokens/{name}" for name in logins), *(f"joinTokens/{name}" for name in invited)}
    for token in state.tokens.values() if holdings else ():
        if token.parent and any(f"tokens/{each.token_id}" in ended for each in list_lineage(state, token)):
            ended.add(f"tokens/{token.token_id}")
    may_forge = bool(cas) and not (principals and all(each.startswith(EXTERNAL) for each in principals))
    since_ms = _find_start_ms(state, selector, revoked)
    suspects = Suspects(principals, since_ms, may_forge, is_covered, ended, allows)
    return Impact(
        revoked=revoked,
        remaining=[r for r in valid if r.id.principal in principals or not cas.isdisjoint(_list_issuers(r))],
        ended_logins=len(logins),
        ended=holdings,
        leftovers=list_leftovers(state, suspects),
        risks=risks,
        obstacle=_explain_lost_quorum(voters(state), members, lost),
        warnings=[*resolution.warnings, *[BEHIND] * may_be_behind],
        is_recognised=resolution.is_recognised,
    )


def list_lockouts(state: State, resolution: Resolution) -> list[str]:
    """Returns a risk if a CA of the nodes is revoked together with the honest certificates that it has renewed."""
    cas = {each.issuer for each in resolution.selectors if not (each.serial or each.keep_known_before_ms)}
    is_held = any(each.ca_key in cas for each in state.member_settings.values())  # Its reports may be under way.
    renewed = {
        record.id.principal
        for record in state.certificates.values()
        if record.source is Source.RENEWED
        and record.expire_ms > state.time_ms
        and not (cas.isdisjoint(record.id.issuers) or find_revocation(state, record.id))
    }
    if not (renewed or is_held):
        return []
    example = f", such as {min(renewed)}" if renewed else ""
    return [
        f"it locks out every client that has renewed its certificate under that CA{example} (--keep-known-before "
        "spares those from before a theft)"
    ]


def _find_in_use(state: State, node_id: str) -> CertificateId | None:
    record = find_member_certificate(state, node_id)
    return record.id if record else None


def _list_issuers(record: CertificateRecord) -> tuple[str, ...]:
    return (*record.id.issuers, *record.first_issuers)


def _has_admin(admins: tuple[str, ...], principals: Iterable[str]) -> bool:
    return any(any_matches(admins, each) and not each.startswith(EXTERNAL) for each in principals)


def _find_start_ms(state: State, selector: Selector, revoked: Sequence[CertificateRecord]) -> int:
    """Returns the time since which the covered certificates have existed; 0 if that is unknown.

    It is known only if the selector has a serial number. Any other selector may also cover older certificates that
    the inventory lacks.
    """
    first_ms = min((record.id.first_issue_ms for record in revoked), default=0) - SKEW_MS
    return first_ms if selector.serial and 0 < first_ms <= state.time_ms else 0


def _explain_lost_quorum(all_voters: set[str], covered: Sequence[str], lost: set[str]) -> str:
    if all_voters.isdisjoint(covered) or 2 * len(all_voters - lost) > len(all_voters):
        return ""
    return (
        f"it covers the certificates of {', '.join(covered)}, and would leave no quorum; give those nodes new "
        "certificates first, or keep the known certificates of the CA"
    )
