"""Turns the credentials that end soon into findings, one for each principal. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from qkms.findings import Report
from qkms.plurals import count_of
from qkms_node.pki.expiry import describe_end

MAX_PRINCIPALS = 20
"""How many principals the findings of one code name. That also bounds the labels of the metrics."""
MAX_OF_ONE = 3
REMEMBERED_S = 7 * 86_400
"""How long a call is remembered, and how long a warning outlasts the expiry."""


@dataclass(frozen=True, order=True)
class Ending:
    """A credential that ends soon. `what` names it in a sentence, and `pages` says whether an alert may page."""

    end_s: float
    principal: str
    what: str
    pages: bool


def report_endings(code: str, endings: Iterable[Ending], now_s: float) -> list[Report]:
    """Returns a finding for each of the principals whose credentials end first, and one for all the others.

    The client's verdict splits these texts to merge the nodes' findings, so keep their form.
    """
    by_principal: dict[str, list[Ending]] = {}
    for each in sorted(endings):
        by_principal.setdefault(each.principal, []).append(each)
    groups = list(by_principal.values())
    reports = [
        Report(code, _describe(own, now_s), own[0].principal, expires_s=_find_paging_end(own))
        for own in groups[:MAX_PRINCIPALS]
    ]
    if rest := groups[MAX_PRINCIPALS:]:
        end_s = _find_paging_end(each for own in rest for each in own)
        text = f"the credentials of {count_of(len(rest), 'more principal')} will also expire soon"
        reports.append(Report(code, text, expires_s=end_s))
    return reports


def _describe(own: list[Ending], now_s: float) -> str:
    now = datetime.fromtimestamp(now_s, UTC)
    named = (describe_end(each.what, datetime.fromtimestamp(each.end_s, UTC), now) for each in own[:MAX_OF_ONE])
    return "; ".join(named) + (f"; {len(own) - MAX_OF_ONE} more end later" if len(own) > MAX_OF_ONE else "")


def _find_paging_end(endings: Iterable[Ending]) -> float | None:
    return min((each.end_s for each in endings if each.pages), default=None)
