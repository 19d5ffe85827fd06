"""Warns about issuers that admit or name more than was probably meant, and about logins that cannot work."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from qkms.access_patterns import WORKLOAD_ACTIONS
from qkms.issuers import platforms
from qkms.issuers.overlap import may_overlap
from qkms.issuers.problems import join_names, list_overlaps, list_problems
from qkms.issuers.terms import Terms
from qkms_client.cli.asking.confirmation import confirm
from qkms_client.cli.asking.review import UNREADABLE
from qkms_client.cli.printing.output import warn
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types.cluster import NodeStatus
from qkms_client.types.issuers import Issuer


def confirm_new_issuer(client: Client, terms: Terms) -> None:
    """Asks before an issuer is created for which `warn_about_issuer` would warn. Raises click.UsageError."""
    problems = list(list_problems(terms, is_new=True))
    try:
        others = [_read_terms(each) for each in client.list_issuers() if each.name != terms.name]
    except UNREADABLE as error:
        problems.append(f"it is unknown whether {terms.name} can name the services of another issuer: {error}")
    else:
        problems += list_overlaps(terms, others)
    for problem in problems:
        warn(problem)
    if problems:
        confirm("This issuer may admit more than you mean", "correct it, or give --yes")


def warn_about_issuer(client: Client, issuer: Issuer) -> None:
    """Warns if the issuer admits jobs that were probably not meant, or can name the services of others."""
    _warn_about_settings(issuer)
    try:
        others = [each for each in client.list_issuers() if each.name != issuer.name]
    except QkmsError as error:
        warn(f"it is unknown whether {issuer.name} can name the services of another issuer: {error}")
        return
    _warn_about_overlap(issuer, others)


def warn_about_issuers(issuers: Sequence[Issuer]) -> None:
    """Like `warn_about_issuer` for each; names two that overlap only once."""
    for number, issuer in enumerate(issuers):
        _warn_about_settings(issuer)
        _warn_about_overlap(issuer, issuers[:number])


def warn_about_platform(issuer: Issuer) -> None:
    """Warns if the claims do not fit the issuer's CI platform."""
    for problem in platforms.list_problems(_read_terms(issuer)):
        warn(problem)


def warn_about_administration(client: Client, principal: str, action: str) -> None:
    """Warns if the principal may come from a login, which would be refused an action that the rules allow."""
    if action in WORKLOAD_ACTIONS:
        return
    with suppress(QkmsError):  # the caller may lack issuers.list
        if issuers := [each.name for each in client.list_issuers() if may_overlap(each.principal, principal)]:
            warn(
                f"{principal} may not {action} if it logs in through {join_names(issuers)}: a login never "
                "administers. It needs a certificate from `qkms cert issue` for that"
            )


def warn_about_leftovers(client: Client, template: str | None) -> None:
    """After an issuer's logins have ended: names the grants and tokens that its principals made, or hold.

    `template`: the issuer's `principal`; None if the caller could not read it.
    """
    if template is None:
        warn("its principals may have grants and tokens that stay in effect; listing them needs issuers.get")
        return
    listings: dict[str, Callable[[], list[tuple[str, str, str]]]] = {
        "grant": lambda: [(each.name, each.grantor, each.grantee) for each in client.list_grants()],
        "token": lambda: [(each.name, each.issuer, each.principal) for each in client.list_tokens()],
    }
    for kind, listing in listings.items():
        try:
            found = listing()
        except QkmsError as error:
            warn(f"{kind}s of its principals may stay in effect, and could not be listed: {error}")
            continue
        for name, author, holder in found:
            if may_overlap(template, author) or may_overlap(template, holder):
                end = f"qkms {kind} revoke {name.partition('/')[2]}"
                warn(f"{name}, made by {author} and held by {holder}, stays in effect; to end it: {end}")


def warn_about_nodes(client: Client) -> None:
    """Warns if the cluster cannot give certificates to logins. Says nothing unless every node responds."""
    found = client.status_of_all().values()
    statuses = [each for each in found if isinstance(each, NodeStatus)]
    if len(statuses) < len(found):
        return
    effect = "the SDK and the commands cannot log in"
    if not any(each.signs for each in statuses):
        warn(f"no node can sign certificates, so {effect}; run: qkms cert intermediate NODE --ca FOLDER")
    if not any(each.enrol_address for each in statuses):
        warn(f"no node has an enrolment listener, so {effect}; set enrol.listen")


def _warn_about_settings(issuer: Issuer) -> None:
    for problem in list_problems(_read_terms(issuer)):
        warn(problem)


def _warn_about_overlap(issuer: Issuer, others: Sequence[Issuer]) -> None:
    for problem in list_overlaps(_read_terms(issuer), map(_read_terms, others)):
        warn(problem)


def _read_terms(issuer: Issuer) -> Terms:
    return Terms(issuer.issuer_id, issuer.url, issuer.principal, issuer.claims)
