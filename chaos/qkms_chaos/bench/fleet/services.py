"""A process with many services, each with a client of its own. It uses only the SDK's public API.

A service watches a key, encrypts with a leased key, and encrypts at a node. Each request of a user runs in a task
or a thread of its own, so that the next one arrives whether or not the cluster responds.
"""

import asyncio
import logging
import math
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from typing import Any

from qkms.system import raise_open_files_limit
from qkms_chaos.bench.fleet.health import Tally
from qkms_client import AsyncClient, Client, QkmsError

KEY = "at-node"
LEASED_KEY = "leased"
DATA = b"4111 1111 1111 1111"
TICK_S = 0.1
REOPEN_S = 1.0
MAX_THREADS = 1_000_000
"""More than are ever needed, so that no request waits for a thread."""


@dataclass(frozen=True)
class Workload:
    """What each service does.

    Attributes:
        calls_per_s: The mean rate of its encryptions at a node.
        leased_per_s: The mean rate of its encryptions with the leased key.
        lease_s: The leased key's `max_staleness`. The default is that of every key.
        is_blocking: Whether it uses `Client` instead of `AsyncClient`.
    """

    calls_per_s: float = 0.1
    leased_per_s: float = 0.2
    lease_s: float = 30.0
    is_blocking: bool = False


@dataclass(frozen=True)
class Query:
    """Asks for a `Tally`, in which a service is served if a node has responded to it after `since`.

    With `is_resting`, no users arrive until the next query.
    """

    since: float
    is_resting: bool = False


class _AsyncService:
    def __init__(self, profile: Path) -> None:
        self._kms = AsyncClient.from_profile(profile)
        self._leased = self._kms.leased_key(LEASED_KEY)

    async def encrypt_at_node(self) -> None:
        await self._kms.encrypt(KEY, DATA)

    async def encrypt_leased(self) -> None:
        await self._leased.encrypt(DATA)

    async def watch(self) -> None:
        async for _ in self._kms.watch_keys(KEY):
            pass


class _BlockingService:
    def __init__(self, profile: Path) -> None:
        self._kms = Client.from_profile(profile)
        self._leased = self._kms.leased_key(LEASED_KEY)

    async def encrypt_at_node(self) -> None:
        await asyncio.to_thread(self._kms.encrypt, KEY, DATA)

    async def encrypt_leased(self) -> None:
        await asyncio.to_thread(self._leased.encrypt, DATA)

    async def watch(self) -> None:
        await asyncio.to_thread(lambda: list(self._kms.watch_keys(KEY)))


_Service = _AsyncService | _BlockingService


def run_services(profiles: Sequence[Path], workload: Workload, pipe: Pipe) -> None:
    """The main function of the process, with one service for each profile.

    It reports that it is ready, and waits for the number of seconds over which the services shall start. Then it
    responds to each `Query`, until the pipe is closed.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent handles Ctrl-C, and ends this process.
    logging.disable(logging.WARNING)
    raise_open_files_limit()
    asyncio.run(_Services(workload).run(profiles, pipe))


class _Services:
    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._tasks: set[asyncio.Task[None]] = set()
        self._responded_at: dict[_Service, float] = {}
        self._succeeded = 0
        self._errors = Counter[str]()
        self._lost_watches = 0
        self._lag_s = 0.0
        self._is_resting = False

    async def run(self, profiles: Sequence[Path], pipe: Pipe) -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_THREADS))
        kind = _BlockingService if self._workload.is_blocking else _AsyncService
        services = [kind(profile) for profile in profiles]
        with suppress(EOFError, ConnectionError):
            pipe.send(None)
            spread_s: float = await asyncio.to_thread(pipe.recv)
            self._spawn(self._measure_lag())
            for service in services:
                self._spawn(self._serve(service, random.uniform(0, spread_s)))  # noqa: S311  # no secret
            while True:
                pipe.send(self._respond(await asyncio.to_thread(pipe.recv)))
        os._exit(0)  # An ordinary exit would wait for the threads of the watches.

    def _respond(self, query: Query) -> Tally:
        served = sum(at > query.since for at in self._responded_at.values())
        tally = Tally(served, self._succeeded, self._errors, self._lost_watches, self._lag_s)
        self._succeeded, self._errors, self._lost_watches, self._lag_s = 0, Counter(), 0, 0.0
        self._is_resting = query.is_resting
        return tally

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _measure_lag(self) -> None:
        while True:
            due = time.monotonic() + TICK_S
            await asyncio.sleep(TICK_S)
            self._lag_s = max(self._lag_s, time.monotonic() - due)

    async def _serve(self, service: _Service, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        workload = self._workload
        self._responded_at[service] = -math.inf
        self._spawn(self._arrive(workload.leased_per_s, service, service.encrypt_leased, workload.lease_s))
        self._spawn(self._arrive(workload.calls_per_s, service, service.encrypt_at_node, 0.0))
        while True:
            with suppress(QkmsError):
                await service.watch()
            self._lost_watches += 1
            await asyncio.sleep(REOPEN_S)

    async def _arrive(
        self, per_s: float, service: _Service, call: Callable[[], Awaitable[None]], max_age_s: float
    ) -> None:
        """Lets users arrive at random, the first one at once.

        A successful `call` proves that a node has responded to the service within the last `max_age_s`.
        """

        async def request() -> None:
            try:
                await call()
            except Exception as error:  # A user also sees an error that the SDK should never raise.
                self._errors[type(error).__name__] += 1
            else:
                self._succeeded += 1
                self._responded_at[service] = max(self._responded_at[service], time.monotonic() - max_age_s)

        while True:
            if not self._is_resting:
                self._spawn(request())
            await asyncio.sleep(random.expovariate(per_s))
