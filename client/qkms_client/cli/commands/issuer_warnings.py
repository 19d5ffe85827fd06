"""Warns about issuers that name more principals than was probably meant, and about logins that cannot work."""

import re
from contextlib import suppress
from fnmatch import fnmatchcase

from qkms.access_patterns import WORKLOAD_ACTIONS
from qkms_client.cli.output import warn
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types.cluster import NodeStatus
from qkms_client.types.issuers import Issuer

MAX_NAMED = 8

_CLAIM = re.compile(r"\{[^{}]+\}")
_WITHOUT_PREFIX = re.compile(r"spiffe://[^/]+/service/\{")


def warn_about_template(client: Client, issuer: Issuer) -> None:
    """Warns if whoever holds the issuer's keys can name the services of others."""
    if _WITHOUT_PREFIX.match(issuer.principal):
        own = issuer.principal.replace("/service/", f"/service/{issuer.issuer_id}/", 1)
        warn(f"{issuer.name} can name services with certificates; give it a prefix of its own, as in {own}")
    with suppress(QkmsError):  # the caller may lack issuers.list
        others = [
            each.issuer_id
            for each in client.list_issuers()
            if _select_keys(each) != _select_keys(issuer) and may_overlap(each.principal, issuer.principal)
        ]
        if others:
            named = _join(others)
            warn(f"{issuer.name} can name the same principals as {named}; give each issuer a prefix of its own")


def warn_about_administration(client: Client, principal: str, action: str) -> None:
    """Warns if the principal may come from a login, which would be refused an action that the rules allow."""
    if action in WORKLOAD_ACTIONS:
        return
    with suppress(QkmsError):  # the caller may lack issuers.list
        if issuers := [each.name for each in client.list_issuers() if may_overlap(each.principal, principal)]:
            warn(
                f"{principal} may not {action} if it logs in through {_join(issuers)}: a login never "
                "administers. It needs a certificate from `qkms cert issue` for that"
            )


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


def may_overlap(first: str, second: str) -> bool:
    """Whether two templates could give the same principal, if their claims could have any value."""
    fewer, more = sorted((_CLAIM.split(first), _CLAIM.split(second)), key=len)
    if len(fewer) == 1:
        return fnmatchcase(fewer[0], "*".join(more))
    return (fewer[0].startswith(more[0]) or more[0].startswith(fewer[0])) and (
        fewer[-1].endswith(more[-1]) or more[-1].endswith(fewer[-1])
    )


def _join(names: list[str]) -> str:
    return ", ".join(names[:MAX_NAMED]) + ", ..." * (len(names) > MAX_NAMED)


def _select_keys(issuer: Issuer) -> tuple[str, str, str]:
    """Issuers with the same keys are roles of one platform."""
    return issuer.url, issuer.jwks, issuer.jwks_url
