"""Announces the end of long-lived tokens that nobody renews, or that no renewal can extend.

Only a renewal or a revocation ends the warning. A new token does not, because its program may never have got it.
"""

import time
from bisect import bisect_left

from qkms.findings import Report
from qkms_node.access.expiry_reports import REMEMBERED_S, Ending, report_endings
from qkms_node.ledger.access.records import TokenRecord
from qkms_node.ledger.access.token_ends import list_ends
from qkms_node.ledger.state import State


class ExpiringTokens:
    """Remembers the announced tokens, because the ledger drops a token when it expires."""

    def __init__(self) -> None:
        self._announced: dict[str, Ending] = {}

    def list_findings(self, state: State) -> list[Report]:
        """Returns a finding for each principal with a token that ends soon."""
        now_s = time.time()
        now_ms = int(now_s * 1000)
        table = state.tokens
        due = table.by_notice[: bisect_left(table.by_notice, (now_ms, ""))]
        expired = {name: each for name, each in self._announced.items() if _is_missed(state, each, now_s)}
        self._announced = expired | {name: _describe(table[name], now_ms) for _, name in due}
        return report_endings("token-expiring", self._announced.values(), now_s)


def _is_missed(state: State, ending: Ending, now_s: float) -> bool:
    """Whether a token has expired lately, and its principal has been given no other."""
    table = state.tokens
    issued = table.counts["principal"][ending.principal] - len(table.logins.get(ending.principal, ()))
    return ending.end_s <= now_s < ending.end_s + REMEMBERED_S and not issued


def _describe(token: TokenRecord, now_ms: int) -> Ending:
    near = [each for each in list_ends(token) if each.notice_ms < now_ms]
    cause = "cannot be renewed beyond its --max-ttl" if near[0].is_final else "is not being renewed"
    what = f"token {token.token_id} of {token.principal} {cause}, and"
    return Ending(near[0].end_ms / 1000, token.principal, what, any(each.page_ms <= now_ms for each in near))
