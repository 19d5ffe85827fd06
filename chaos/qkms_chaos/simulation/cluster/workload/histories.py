"""Runs the clients of the scenarios with real processes on one key, and checks their history in the same way."""

import asyncio
import random
from contextlib import ExitStack, suppress

from qkms_chaos.checking.history import Recorder
from qkms_chaos.checking.invariants import check_without_watches
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.workload.caller import Caller
from qkms_chaos.workload.load import Load
from qkms_chaos.workload.load_client import LoadClient
from qkms_chaos.workload.staging import Stager
from qkms_client import AsyncClient, QkmsError

KEY = "contended"
PAUSE_S = 0.2


class Histories:
    """Checks the invariant `linearizable`. The history's file is closed with `stack`."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self._cluster = cluster
        self._recorder = stack.enter_context(Recorder(cluster.runtime.folder / "history.jsonl"))
        self._load = Load(keys=(KEY,), rotate=25)
        self._clients = 0
        self._staging = asyncio.Lock()

    async def contend(self, rng: random.Random, site: str, seconds: float) -> None:
        """Runs a client at `site` that rotates, disables, reads and uses the key."""
        name, client = self._connect(rng)
        load = LoadClient(name, client, rng, self._recorder, self._load)
        until = self._cluster.runtime.now + seconds

        async def run() -> None:
            async with client:
                if KEY not in self._cluster.truth.latest.keys:
                    with suppress(QkmsError):
                        await load.create(KEY)
                while self._cluster.runtime.now < until:
                    await load.step()
                    await asyncio.sleep(rng.uniform(0, PAUSE_S))

        await self._cluster.start_client_process(name, site).spawn(run())

    async def stage(self, rng: random.Random) -> None:
        """Takes a version of the key from staging to its activation or end."""
        name, client = self._connect(rng)
        stop = asyncio.Event()
        async with client, self._staging:
            self._cluster.runtime.loop.call_later(10, stop.set)  # the ledger's time may be far ahead
            if KEY not in self._cluster.truth.latest.keys:
                with suppress(QkmsError):
                    await LoadClient(name, client, rng, self._recorder, self._load).create(KEY)
            await Stager(Caller(name, self._recorder), client, rng).step(KEY, stop)

    def check(self) -> None:
        """Reports the first breach in the history."""
        for result in check_without_watches(self._recorder.ops, self._load.max_staleness.total_seconds()):
            for breach in result.breaches:
                self._cluster.runtime.breach("linearizable", f"{result.name}: {breach}")

    def _connect(self, rng: random.Random) -> tuple[str, AsyncClient]:
        self._clients += 1
        nodes = rng.sample(self._cluster.plan.machines, len(self._cluster.hosts))
        return f"c{self._clients}", self._cluster.connect(OPERATOR, nodes, timeout_s=3.0, attempt_timeout_s=1.5)
