"""Orders jobs so that principals get equal shares of cost (start-time fair queueing). Pure; not thread-safe."""

import heapq
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import count

BUDGETS_IN_TOTAL = 4


@dataclass
class _Account[J: Hashable]:
    """A principal with unfinished jobs. `start` is the virtual time at which its next job is due."""

    start: float
    waiting: OrderedDict[J, float] = field(default_factory=OrderedDict)
    running: dict[J, float] = field(default_factory=dict)
    cost: float = 0.0
    scheduled: bool = False


class FairQueue[J: Hashable]:
    """A queue of jobs that gives each principal an equal share.

    Args:
        budget: The maximum total cost of one principal's unfinished jobs.
        share: The maximum number of one principal's jobs that run at once.
    """

    def __init__(self, budget: float, share: int) -> None:
        self.cost = 0.0
        self._budget = budget
        self._share = share
        self._accounts: dict[str, _Account[J]] = {}
        self._due: list[tuple[float, int, str]] = []
        self._now = 0.0
        self._order = count()

    def add(self, principal: str, job: J, cost: float) -> bool:
        """Queues a job; False if it exceeds the principal's budget or the total.

        A principal's first job is always accepted, so that a few principals cannot lock out the others.
        """
        account = self._accounts.get(principal)
        if account is None:
            account = self._accounts[principal] = _Account(self._now)
        over = account.cost + cost > self._budget or self.cost + cost > BUDGETS_IN_TOTAL * self._budget
        if over and (account.waiting or account.running):
            return False
        account.waiting[job] = cost
        account.cost += cost
        self.cost += cost
        self._schedule(principal, account)
        return True

    def take(self) -> J | None:
        """The next job to run, if any. Call `finish` after it."""
        while self._due:
            start, _, principal = heapq.heappop(self._due)
            account = self._accounts[principal]
            account.scheduled = False
            job = None
            if account.waiting:
                job, cost = account.waiting.popitem(last=False)
                account.running[job] = cost
                self._now = start
                account.start = start + cost
            self._schedule(principal, account)
            if job is not None:
                return job
        return None

    def finish(self, principal: str, job: J) -> None:
        """Ends a job that `take` returned."""
        account = self._accounts[principal]
        self._refund(account, account.running.pop(job))
        self._schedule(principal, account)

    def drop(self, principal: str, job: J) -> None:
        """Removes a job if it is still waiting."""
        account = self._accounts.get(principal)
        if account is not None and job in account.waiting:
            self._refund(account, account.waiting.pop(job))
            self._schedule(principal, account)

    def __iter__(self) -> Iterator[J]:
        for account in self._accounts.values():
            yield from account.running
            yield from account.waiting

    def _refund(self, account: _Account[J], cost: float) -> None:
        account.cost -= cost
        self.cost -= cost

    def _schedule(self, principal: str, account: _Account[J]) -> None:
        if account.scheduled:
            return
        if account.waiting and len(account.running) < self._share:
            account.scheduled = True
            heapq.heappush(self._due, (max(account.start, self._now), next(self._order), principal))
        elif not account.waiting and not account.running:
            del self._accounts[principal]
            if not self._accounts:
                self.cost = 0.0  # discards rounding errors
