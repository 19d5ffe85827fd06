"""Works out what a revocation would end and what it would leave, from the inventory. Changes nothing."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.certificates.inventory import find_member_certificate
from qkms_node.ledger.certificates.matching import any_covers, find_revocation, read_node_id
from qkms_node.ledger.certificates.records import CertificateId, CertificateRecord
from qkms_node.ledger.certificates.revocations import find_selectors, list_ended_invitations, list_ended_logins
from qkms_node.ledger.state import State, voters
from qkms_node.service.certificates.resolution import Resolution


@dataclass(frozen=True)
class Impact:
    """See RevocationImpact in the protocol. `obstacle`: why even `force` does not help; empty if it does."""

    revoked: list[CertificateRecord]
    remaining: list[CertificateRecord]
    ended_logins: int
    leftovers: list[str]
    risks: list[str]
    obstacle: str
    warnings: list[str]
    is_recognised: bool


def assess(state: State, resolution: Resolution, caller: CertificateId | None, admins: tuple[str, ...]) -> Impact:
    """The impact of a revocation that `caller` requests. `admins`: the patterns of `access.admin`."""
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

    risks = list(resolution.risks)
    if is_covered(caller):
        risks.append("it covers your own certificate")
    if _has_admin(admins, principals) and not _has_admin(admins, (record.id.principal for record in valid)):
        risks.append("no administrator of the configuration has another known certificate")
    if members:
        risks.append(f"it cuts {', '.join(members)} off from the cluster")

    ended = set(list_ended_logins(state, selectors))
    invited = state.join_tokens.keys() - list_ended_invitations(state, selectors)
    created = [
        f"tokens/{token.token_id}"
        for token in state.tokens.values()
        if token.token_id not in ended
        and (is_covered(token.certificate) if token.certificate else token.issuer in principals)
    ]
    return Impact(
        revoked=revoked,
        remaining=[r for r in valid if r.id.principal in principals or not cas.isdisjoint(_list_issuers(r))],
        ended_logins=len(ended),
        leftovers=[*_list_leftovers(state, principals, invited), *sorted(created)],
        risks=risks,
        obstacle=_explain_lost_quorum(voters(state), members, lost),
        warnings=resolution.warnings,
        is_recognised=resolution.is_recognised,
    )


def _find_in_use(state: State, node_id: str) -> CertificateId | None:
    record = find_member_certificate(state, node_id)
    return record.id if record else None


def _list_issuers(record: CertificateRecord) -> tuple[str, ...]:
    return (*record.id.issuers, *record.first_issuers)


def _has_admin(admins: tuple[str, ...], principals: Iterable[str]) -> bool:
    return any(any_matches(admins, each) and not each.startswith(EXTERNAL) for each in principals)


def _list_leftovers(state: State, principals: set[str], invited: set[str]) -> Iterator[str]:
    """Lists every join token that stays: a thief can get one for any member, and may have used it."""
    yield from sorted(f"joinTokens/{node_id}" for node_id in invited)
    yield from sorted(f"members/{m.node_id}" for m in state.members.values() if m.added_by in principals)
    yield from sorted(f"grants/{g.grant_id}" for g in state.grants.values() if g.grantor in principals)


def _explain_lost_quorum(all_voters: set[str], covered: Sequence[str], lost: set[str]) -> str:
    if all_voters.isdisjoint(covered) or 2 * len(all_voters - lost) > len(all_voters):
        return ""
    return (
        f"it covers the certificates of {', '.join(covered)}, and would leave no quorum; give those nodes new "
        "certificates first, or keep the known certificates of the CA"
    )
