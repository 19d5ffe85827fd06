"""Decides from the services' counts whether a fleet is well. Pure.

A fleet is well once a node has responded to 99% of its services, and at most 1% of the requests of the last ten
seconds have failed.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

SERVED_SHARE = 0.99
FAILED_SHARE = 0.01
WINDOW_S = 10.0


@dataclass(frozen=True)
class Tally:
    """What services have seen since their last tally.

    Attributes:
        served: The services to which a node has responded since the event. Unlike the rest, it does not begin
            anew with each tally.
        succeeded: The requests that succeeded.
        errors: The requests that failed, by the name of their error.
        lost_watches: The watches that ended.
        lag_s: The longest time for which a process of the services was too busy to start a request.
    """

    served: int = 0
    succeeded: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    lost_watches: int = 0
    lag_s: float = 0.0

    @property
    def failed(self) -> int:
        """The number of requests that failed."""
        return self.errors.total()


def add_up(tallies: Iterable[Tally]) -> Tally:
    """Adds the tallies of several processes."""
    total = Tally()
    for each in tallies:
        total = Tally(
            total.served + each.served,
            total.succeeded + each.succeeded,
            total.errors + each.errors,
            total.lost_watches + each.lost_watches,
            max(total.lag_s, each.lag_s),
        )
    return total


class Course:
    """The tallies of a fleet since an event, with their times in seconds.

    `served_after_s` is the time at which 99% of the services had been served, or None until then.
    """

    def __init__(self, services: int) -> None:
        self._services = services
        self._tallies: list[tuple[float, Tally]] = []
        self.seconds = 0.0
        self.served = 0
        self.served_after_s: float | None = None

    def add(self, seconds: float, tally: Tally) -> None:
        """Adds what the whole fleet has seen between the last tally and `seconds`."""
        self._tallies.append((seconds, tally))
        self.seconds = seconds
        self.served = tally.served
        if self.served_after_s is None and tally.served >= SERVED_SHARE * self._services:
            self.served_after_s = seconds

    @property
    def total(self) -> Tally:
        """The requests since the event."""
        return self._add_since(-1.0)

    @property
    def recent(self) -> Tally:
        """The requests of the last ten seconds."""
        return self._add_since(self.seconds - WINDOW_S)

    @property
    def is_well(self) -> bool:
        """Whether the fleet is well now."""
        recent = self.recent
        return self.served_after_s is not None and recent.failed <= FAILED_SHARE * recent.succeeded

    def _add_since(self, seconds: float) -> Tally:
        return replace(add_up(tally for at, tally in self._tallies if at > seconds), served=self.served)
