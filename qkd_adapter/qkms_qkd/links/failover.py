"""Link through several KMEs of a site: the preferred KME serves, and the next one while it cannot. Satisfies Link.

Draw: the keys come from the first KME by priority that responds, is allowed by the draw policy and delivers. After
any failure another KME delivers other keys. The keys of a lost response are lost and never count as delivered.
KMEs come later if their link is down, then if their draws fail, and last if they report a grade below QKD.

Collect: the master drew from a KME that is connected to one of ours, and the slave cannot know to which. Each KME
is therefore asked for the key until one has it, one id at a time. Asking the wrong KME consumes nothing: it has no
key with that id (ETSI GS QKD 014 clause 5.4: 400, or 401). A KME that failed is asked last, but it is asked,
because it may be the only one with the key.

A KME that failed is skipped for `retry_s`, then asked for its status again. As soon as its status is good it
serves by its priority again. Ordering: a verdict is never older than the last `status`, so callers that must not
draw from a link in doubt ask for the status first.

Not supported: load sharing between KMEs, and telling the slave which KME to ask, for which no protocol has a
field.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, replace

import structlog

from qkms_qkd.errors import LinkError
from qkms_qkd.grades import is_below_qkd
from qkms_qkd.link import KmeCondition, Link, LinkStatus, QkdKey
from qkms_qkd.links.draw_policy import DrawPolicy

log = structlog.get_logger(__name__)

# After these errors the KME may hold the requested key. After any other error it does not.
_UNDECIDED = frozenset({"KME_UNREACHABLE", "KME_BAD_ANSWER", "LINK_DOWN"})


@dataclass(frozen=True, slots=True)
class KmeLink:
    """The link through one KME. A lower `priority` is preferred (as in RFC 2782); equal ones keep their order."""

    kme_id: str
    priority: int
    link: Link


class _Kme:
    """One KME and its last known state. `failure`: why it was marked as failed, until its status is good again."""

    def __init__(self, part: KmeLink) -> None:
        self.kme_id = part.kme_id
        self.priority = part.priority
        self.link = part.link
        self.last_status: LinkStatus | None = None
        self.failure: LinkError | None = None
        self.retry_at_s = 0.0

    def in_backoff(self, now_s: float) -> bool:
        return self.failure is not None and now_s < self.retry_at_s


class FailoverLink:
    """The link to one peer through all of `parts`, at least one; times in seconds."""

    def __init__(
        self,
        parts: Sequence[KmeLink],
        policy: DrawPolicy,
        retry_s: float,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._routes = [_Kme(part) for part in sorted(parts, key=lambda part: part.priority)]
        self.peer_sae = self._routes[0].link.peer_sae
        self._policy = policy
        self._retry_s = retry_s
        self._monotonic_s = monotonic_s
        self._served = ""

    async def status(self) -> LinkStatus:
        """The status of the serving KME, else of the most preferred one that responds; `kmes` has all of them.

        Asks all KMEs at once, except those that are skipped after a failure. Raises LinkError when none responds.
        """
        now_s = self._monotonic_s()
        await asyncio.gather(
            *(self._refresh_status(route) for route in self._routes if not route.in_backoff(now_s))
        )
        problems = [self._problem(route) for route in self._routes]
        serving = next((route for route in self._rank() if self._problem(route) is None), None)
        serving = serving or next(iter(self._reserves()), None)
        if serving is not None:
            self._set_serving(serving)
        shown = serving or next((route for route in self._routes if route.failure is None), None)
        if shown is None or shown.last_status is None:
            raise self._combine_errors("responds", [reason for reason in problems if reason is not None])
        problems = [
            reason or (route.last_status.draw_failure if route.last_status else None)
            for route, reason in zip(self._routes, problems, strict=True)
        ]
        conditions = [
            KmeCondition(
                r.kme_id, r.priority, r.last_status, str(reason or ""), r is serving, reason.code if reason else ""
            )
            for r, reason in zip(self._routes, problems, strict=True)
        ]
        return replace(shown.last_status, kme=shown.kme_id, kmes=tuple(conditions))

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        """Exactly `number` fresh keys of one KME, as master. Raises LinkError when no KME delivers them."""
        problems: list[LinkError] = []
        async for route in self._candidates(problems):
            try:
                keys = await route.link.draw(number, size_bits)
            except LinkError as error:
                problems.append(error)
                if error.code != "STORE_EXHAUSTED":
                    self._fail(route, error)
                continue
            self._set_serving(route)
            return [replace(key, kme=route.kme_id) for key in keys]
        raise self._combine_errors("delivers a key", problems)

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        """The keys of these ids, in this order, as slave, each from the KME that has it. Raises LinkError."""
        return [await self._find(key_id, size_bits) for key_id in key_ids]

    async def close(self) -> None:
        """Closes every link."""
        await asyncio.gather(*(route.link.close() for route in self._routes))

    async def _find(self, key_id: str, size_bits: int) -> QkdKey:
        now_s = self._monotonic_s()
        problems: list[LinkError] = []
        for route in sorted(self._routes, key=lambda route: route.in_backoff(now_s)):
            try:
                [key] = await route.link.collect([key_id], size_bits)
            except LinkError as error:
                problems.append(error)
                if error.code == "KME_UNREACHABLE":
                    self._fail(route, error)
                continue
            return replace(key, kme=route.kme_id)
        raise self._combine_errors(f"delivers key {key_id}", problems)

    async def _candidates(self, problems: list[LinkError]) -> AsyncIterator[_Kme]:
        """Yields the KMEs to draw from, in order. The reasons for skipping the others go to `problems`."""
        for route in self._rank():
            if not route.in_backoff(self._monotonic_s()) and (
                route.last_status is None or route.failure is not None
            ):
                await self._refresh_status(route)
            reason = self._problem(route)
            if reason is None:
                yield route
            else:
                problems.append(reason)
        for route in self._reserves():
            yield route

    def _rank(self) -> list[_Kme]:
        def list_drawbacks(route: _Kme) -> tuple[bool, ...]:
            if (status := route.last_status) is None:
                return False, False, False
            return is_below_qkd(status.grade), status.draw_failure is not None, status.up is False

        return sorted(self._routes, key=list_drawbacks)

    async def _refresh_status(self, route: _Kme) -> None:
        try:
            status = await route.link.status()
        except LinkError as error:
            self._fail(route, error)
            route.last_status = None
            self._policy.record_status(route.kme_id, error)
            return
        route.last_status = status
        if status.failure is not None:
            self._fail(route, status.failure)
        elif route.failure is not None:
            log.info("kme.answers_again", kme=route.kme_id, peer=self.peer_sae)
            route.failure = None
        self._policy.record_status(route.kme_id, status)

    def _fail(self, route: _Kme, error: LinkError) -> None:
        if route.failure is None or route.failure.code != error.code:
            log.warning("kme.failed", kme=route.kme_id, peer=self.peer_sae, code=error.code, error=str(error))
        route.failure = error
        route.retry_at_s = self._monotonic_s() + self._retry_s

    def _problem(self, route: _Kme) -> LinkError | None:
        """The reason not to draw from this KME now, or None."""
        if route.failure is not None or route.last_status is None:
            return route.failure
        return self._policy.check_draw(route.kme_id, route.last_status)

    def _reserves(self) -> list[_Kme]:
        """KMEs that do not respond but have prefetched keys here, used when no other KME can serve."""
        return [
            route
            for route in self._routes
            if route.failure is not None
            and route.last_status is not None
            and route.last_status.prefetched
            and self._policy.check_draw(route.kme_id, route.last_status) is None
        ]

    def _set_serving(self, route: _Kme) -> None:
        if self._served and self._served != route.kme_id:
            log.warning("kme.serves_instead", kme=route.kme_id, instead_of=self._served, peer=self.peer_sae)
        self._served = route.kme_id

    def _combine_errors(self, what: str, problems: Sequence[LinkError]) -> LinkError:
        """One error for all. Its code is one that a retry may resolve, if there is any."""
        undecided = next((error for error in problems if error.code in _UNDECIDED), None)
        first = undecided or next((e for e in problems if e.code != "KEY_NOT_FOUND"), problems[0])
        names = ", ".join(route.kme_id for route in self._routes)
        reasons = "; ".join(str(error) for error in problems)
        return LinkError(names, first.code, f"none of them {what}: {reasons}")
