"""Sharing of one link's keys between pairs of SAEs: quotas, and equal parts while several pairs compete. Pure.

Keys that a pair received count for a minute. A pair that is alone in asking may take all keys, within its quota.
While several pairs ask, each may have received at most an equal part of what they all received and what is free. A
newcomer gets its part as soon as keys arrive, and a pair that asks for little is served however much the others
ask for. A pair that has not asked for five seconds takes no part from the others. Both ends of a link count the
keys drawn at either end. Times are seconds of one monotonic clock. There are no weights, and a restart clears the
counts.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from qkms_qkd.kme.config.network_sections import Pair, QuotaSection
from qkms_qkd.kme.store.pool import TooFewKeysError

WINDOW_S = 60.0
ACTIVE_S = 5.0


class OverShareError(TooFewKeysError):
    """There may be free keys, but not for this pair now."""


@dataclass(slots=True)
class _Usage:
    """The stored keys that a pair received within the window: each time, and in total."""

    times: deque[tuple[float, int]] = field(default_factory=deque)
    total: int = 0

    def add(self, number: int, now_s: float) -> None:
        self.times.append((now_s, number))
        self.total += number

    def refund(self, number: int) -> None:
        """Refunds counted keys, the last ones first."""
        for index in reversed(range(len(self.times))):
            if not number:
                return
            at_s, counted = self.times[index]
            returned = min(number, counted)
            self.times[index] = at_s, counted - returned
            self.total -= returned
            number -= returned

    def forget(self, before_s: float) -> None:
        while self.times and self.times[0][0] <= before_s:
            self.total -= self.times.popleft()[1]


class Sharing:
    """Counts the keys that every pair received from every link of one KME."""

    def __init__(self, quotas: Sequence[QuotaSection]) -> None:
        self._quotas = {frozenset(quota.saes): quota.keys_per_minute for quota in quotas}
        self._links: dict[str, dict[Pair, _Usage]] = defaultdict(dict)

    def draw(self, link: str, pair: Pair, need: int, free: int, now_s: float) -> int:
        """Counts `need` stored keys for the pair, if it may have them while `free` keys are available.

        Returns how many it counted: none if there are too few, because the pool then refuses all of them.
        Raises OverShareError. The pair then still counts as asking, so that the others leave it its part.
        """
        self.count(link, pair, 0, now_s)
        pairs = self._links[link]
        used = pairs[pair].total
        quota = self._quotas.get(pair)
        if quota is not None and used + need > quota:
            raise OverShareError(f"these SAEs received {used} keys within a minute; their quota is {quota}")
        active = [each for each in pairs.values() if each.times[-1][0] > now_s - ACTIVE_S]
        part = (free + sum(each.total for each in active)) / len(active)
        if len(active) > 1 and need <= free and used + need > part:
            raise OverShareError(
                f"{len(active)} pairs share it, and this one received {used} keys within a minute"
            )
        if need > free:
            return 0
        self.count(link, pair, need, now_s)
        return need

    def refund(self, link: str, pair: Pair, number: int) -> None:
        """Refunds keys that `draw` counted but that stay in the store."""
        if used := self._links[link].get(pair):
            used.refund(number)

    def count(self, link: str, pair: Pair, number: int, now_s: float) -> None:
        """Counts stored keys of the link that the pair received, at either end."""
        pairs = self._links[link]
        pairs.setdefault(pair, _Usage()).add(number, now_s)
        for each in list(pairs):
            pairs[each].forget(now_s - WINDOW_S)
            if not pairs[each].times:
                del pairs[each]
