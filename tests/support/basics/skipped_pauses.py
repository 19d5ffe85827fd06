"""Lets SDK clients skip the pauses between attempts, for calls that are retried until their deadline."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from qkms_client.aio.runner import AsyncRunner
from qkms_client.sync.runner import Runner
from qkms_client.transport.flow import Event, Pause, Step


class SkippedPauses:
    """Inside `with skipped_pauses():`, a pause advances the client's clock instead of taking time.

    Each attempt is still sent, with the same time limit. A client's clock stays ahead until the test ends, so that
    it never goes back.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._skipping = False
        self._ahead_s: defaultdict[object, float] = defaultdict(float)
        blocking = Runner._perform
        awaiting = AsyncRunner._perform

        def perform(client, step, stream):
            return self._shift(client, blocking(client, self._skip(client, step), stream))

        async def perform_async(client, step, stream):
            return self._shift(client, await awaiting(client, self._skip(client, step), stream))

        monkeypatch.setattr(Runner, "_perform", perform)
        monkeypatch.setattr(AsyncRunner, "_perform", perform_async)

    @contextmanager
    def __call__(self) -> Iterator[None]:
        self._skipping = True
        try:
            yield
        finally:
            self._skipping = False

    def _skip(self, client: object, step: Step) -> Step:
        if not (self._skipping and isinstance(step, Pause)):
            return step
        self._ahead_s[client] += step.seconds
        return Pause(0)

    def _shift(self, client: object, event: Event) -> Event:
        return replace(event, time=event.time + self._ahead_s[client])
