"""A service that watches all keys with pauses and time limits, and compares the events with the ledger's."""

import asyncio
from contextlib import suppress

from qkms_chaos.simulation.cluster.checks.uses import judge_error
from qkms_chaos.simulation.cluster.workload.service import Service
from qkms_client import QkmsError
from qkms_client.aio.watch import AsyncKeyWatch
from qkms_client.types import EventType, KeyEvent
from qkms_node.service.keys.watch import token

GIVE_UP_S = 3.0

Event = tuple[int, str, str, int]  # (revision, type, name, version)


class Watcher:
    """Checks the invariant `watch-complete` for the events after the revision that the service has seen."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._runtime = service.cluster.runtime
        self._after = service.client.revision
        self._delivered = 0
        self._next = 0
        self._waits_since = 0.0
        self._unreported: set[str] | None = set()  # keys that a new history has yet to report; None: all

    @property
    def is_complete(self) -> bool:
        """True if every event so far was delivered."""
        is_current = self._after >= self._service.cluster.truth.latest.history and self._unreported == set()
        return is_current and self._delivered == len(self._list_expected())

    async def run(self) -> None:
        """Watches until it is cancelled, and resumes each watch that gives up."""
        service = self._service
        resume_token = token(self._after)
        while True:
            use = service.begin("watch", "")
            watch = service.client.watch_keys(resume_token=resume_token, give_up_after=GIVE_UP_S)
            try:
                await self._follow(watch)
            except QkmsError as error:
                self._runtime.reach("a watch gives up")
                is_final = judge_error(service.cluster, use, error)
                if not is_final and self._runtime.now < self._waits_since + GIVE_UP_S:
                    self._runtime.breach("watch-complete", f"a watch gave up too early, with {error}")
            except asyncio.CancelledError:
                if (task := asyncio.current_task()) and not task.cancelling():
                    self._runtime.breach("watch-complete", "a watch raised CancelledError by itself")
                raise
            finally:
                watch.close()
            resume_token = watch.resume_token or resume_token

    async def _follow(self, watch: AsyncKeyWatch) -> None:
        rng = self._service.rng
        is_first = True
        self._waits_since = self._runtime.now
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(rng.uniform(0, 8)):
                    event = await anext(watch)
                if event.type is EventType.HISTORY_STARTED:
                    self._unreported = None
                elif self._unreported != set():
                    self._resynchronize(event)
                elif event.name.startswith("keys/"):
                    self._check(event, may_repeat=is_first)
                    is_first = False
                if self.is_complete and rng.random() < 0.3:
                    await asyncio.sleep(rng.uniform(0, 2 * GIVE_UP_S))
                self._waits_since = self._runtime.now

    def _resynchronize(self, event: KeyEvent) -> None:
        """Expects one event for each key of a revision, and then the events after it."""
        if self._unreported is None:
            facts = next(f for f in self._service.cluster.truth.history[::-1] if f.revision == event.revision)
            self._unreported = {f"keys/{key}" for key in facts.keys}
            self._after = event.revision
            self._delivered = 0
            self._next = 0
            self._runtime.reach("a watch continues into a new history")
        if event.type is not EventType.KEY_UPDATED or event.name not in self._unreported:
            self._runtime.breach("watch-complete", f"a watch delivered {event} before {sorted(self._unreported)}")
        self._unreported.discard(event.name)

    def _check(self, event: KeyEvent, *, may_repeat: bool) -> None:
        expected = self._list_expected()
        got = (event.revision, event.type.name, event.name, event.version)
        if may_repeat and got in expected[: self._delivered]:
            self._next = expected.index(got)
        if expected[self._next : self._next + 1] != [got]:
            self._runtime.breach("watch-complete", f"a watch delivered {got}, not {expected[self._next :][:1]}")
        self._next += 1
        self._delivered = max(self._delivered, self._next)

    def _list_expected(self) -> list[Event]:
        return [
            (event.revision, event.type.name, event.name, event.version)
            for event in self._service.cluster.truth.events
            if event.revision > self._after and event.name.startswith("keys/")
        ]
