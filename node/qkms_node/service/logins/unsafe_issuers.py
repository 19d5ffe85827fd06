"""Reports the issuers that admit or name more than was probably meant."""

from collections.abc import Iterator
from itertools import chain, islice

from qkms.findings import Report, report_all
from qkms.issuers.problems import list_overlaps, list_problems
from qkms.issuers.terms import Terms
from qkms_node.service.ledger.store import LedgerStore

MAX_REPORTED = 5
MAX_COMPARED = 8
"""An issuer is compared with this many others, because the status waits for it."""


class UnsafeIssuers:
    """Finds unsafe issuers. It keeps its findings until the issuers change."""

    def __init__(self, store: LedgerStore) -> None:
        self._store = store
        self._issuers: list[Terms] = []
        self._reports: list[Report] = []

    def list_findings(self) -> list[Report]:
        """The first problem of each of the first issuers that have one."""
        with self._store.view() as state:
            records = [(each.issuer_id, each.settings) for each in state.issuers.values()]
        issuers = [Terms(name, given.url, given.principal, given.claims) for name, given in records]
        if issuers != self._issuers:
            problems = list(islice(_find_problems(issuers), MAX_REPORTED + 1))
            if len(problems) > MAX_REPORTED:
                problems[-1] = "further issuers have problems too"
            self._issuers = issuers
            self._reports = report_all("issuer-unsafe", *problems)
        return self._reports


def _find_problems(issuers: list[Terms]) -> Iterator[str]:
    """Yields the first problem of each issuer that has one.

    Two issuers can give the same principal only if the fixed prefix of one's template is a prefix of the other's.
    So the issuers are sorted by that prefix, and each is compared only with those that follow it.
    """
    ordered = sorted(issuers, key=lambda each: (_read_prefix(each), each.issuer_id))
    for at, issuer in enumerate(ordered):
        following = ordered[at + 1 : at + 1 + MAX_COMPARED]
        prefix = _read_prefix(issuer)
        similar = [each for each in following if each.principal.startswith(prefix)]
        yield from islice(chain(list_problems(issuer), list_overlaps(issuer, similar)), 1)


def _read_prefix(issuer: Terms) -> str:
    return issuer.principal.partition("{")[0]
