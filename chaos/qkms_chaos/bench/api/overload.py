"""The part `overload` of `bench-api`: the keys that three servers create at and above their capacity."""

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from importlib import import_module
from importlib.util import find_spec
from itertools import cycle
from pathlib import Path
from typing import Any
from uuid import uuid4

from rich.table import Table

from qkms_chaos.bench.api.steps import OURS
from qkms_chaos.bench.api.vault import Vault
from qkms_chaos.checking.history import Outcome
from qkms_chaos.workload.event_loop import run_and_drain
from qkms_chaos.workload.surge import CLIENTS, Call, Surge, creating_keys, measure_capacity, offer
from qkms_client import Profile, load_profile
from qkms_dev.cluster.config import EVERY_NODE
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.world import world_of

OVERLOAD = "overload"
FACTORS = (1, 3)
LENGTH = 15
"""A load lasts this many times as long as those of the other parts, so that its calls can expire."""

Surges = dict[str, dict[int, Surge]]
"""The results by server, and by the multiple of its capacity."""


def bench_overload(
    folder: Path, peer: Path | None, seconds: float, progress: Callable[[object], object]
) -> Surges:
    """Loads three nodes, and then three servers of the peer if aiohttp is installed."""
    progress("overloading three nodes")
    layout = open_layout(folder / "cluster")
    with Cluster(layout, None, {EVERY_NODE: {"log": {"served_calls": False}}}) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
        profile = load_profile(layout.service_profile("payments"))
        surges = {OURS: run_and_drain(_load(creating_keys(profile), LENGTH * seconds))}
    if peer is not None and find_spec("aiohttp"):
        progress(f"overloading three servers of {peer.name}")
        with Vault(peer, folder / "peers", {}, 3) as vault:
            surges[peer.name] = run_and_drain(_load(_creating_vault_keys(vault), LENGTH * seconds))
    return surges


def format_overload(surges: Surges) -> Table:
    """Returns a table with one row for each load."""
    table = Table("server", "x capacity", "started per second", "created per second", "refused", "unknown")
    for name, loads in surges.items():
        for factor, surge in loads.items():
            figures = (factor, surge.offered_per_s, surge.per_s, surge.refused, surge.unknown)
            table.add_row(name, *(f"{figure:,.0f}" for figure in figures))
    return table


async def _load(clients: AbstractAsyncContextManager[Call], seconds: float) -> dict[int, Surge]:
    async with clients as create:
        capacity = await measure_capacity(create, seconds / 3)
        return {factor: await offer(create, factor * capacity, seconds) for factor in FACTORS}


@asynccontextmanager
async def _creating_vault_keys(vault: Vault) -> AsyncIterator[Call]:
    """Like `creating_keys`, with aiohttp's default of 100 connections per client, and the SDK's time limit."""
    aiohttp = import_module("aiohttp")
    variables = vault.client_variables
    context = ssl.create_default_context(cafile=variables["VAULT_CACERT"])

    def connect() -> Any:
        timeout = aiohttp.ClientTimeout(Profile.timeout_s)
        return aiohttp.ClientSession(
            variables["VAULT_ADDR"], headers={"X-Vault-Token": vault.token}, timeout=timeout
        )

    async with AsyncExitStack() as stack:
        sessions = cycle([await stack.enter_async_context(connect()) for _ in range(CLIENTS)])

        async def create() -> Outcome:
            try:
                async with next(sessions).post(f"/v1/transit/keys/k{uuid4().hex}", ssl=context) as response:
                    await response.read()
            except TimeoutError, aiohttp.ClientError:
                return Outcome.UNKNOWN
            return Outcome.OK if response.ok else Outcome.REFUSED

        yield create
