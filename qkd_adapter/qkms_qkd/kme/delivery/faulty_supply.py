"""Faulty KME as SAEs see it: a layer around its supply, and a middleware around the responses of its APIs.

Faulty responses look like correct ones. A wrong key has the right length and key_ID, an empty store gives the
response of a store that was drawn empty, and a redelivered key looks new. Keys for redelivery stay in memory until
the first call after that fault ends. The wrong clock is not here, because the KME itself uses it (see
`FaultSwitches`).

Faults are written to the database before they take effect, so they survive a restart. The faults of links belong
to `quantum_link`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import msgspec
from aiohttp import web
from aiohttp.typedefs import Middleware

from qkms_qkd.kme.faults import KmeFaults
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.link import QkdKey
from qkms_qkd.serving.supply import (
    Caller,
    DeliveredKeys,
    Demand,
    PairStatus,
    Supply,
    SupplyLimits,
    UnavailableError,
)

_Respond = Callable[[web.Request], Awaitable[web.StreamResponse]]


class FaultSwitches:
    """Holds the faults of the whole KME, stores them in the database, and sets the worker's clock error.

    It reads the database directly, so create it before the worker's first call.
    """

    def __init__(self, database: Database, worker: Worker) -> None:
        self._database = database
        self._worker = worker
        rows = database.execute("SELECT faults FROM kme_faults")
        self._apply(msgspec.json.decode(rows[0]["faults"], type=KmeFaults) if rows else KmeFaults())

    async def set(self, faults: KmeFaults) -> None:
        """Activates exactly these faults."""
        await self._worker.run(self._save, faults)
        self._apply(faults)

    def _apply(self, faults: KmeFaults) -> None:
        self.faults = faults
        self._worker.clock_off_s = faults.clock_s

    def _save(self, faults: KmeFaults) -> None:
        with self._database.transaction():
            self._database.execute("DELETE FROM kme_faults")
            self._database.execute("INSERT INTO kme_faults VALUES (?)", (msgspec.json.encode(faults).decode(),))


class FaultySupply:
    """The `Supply` of one KME with its faults applied, and only the `extensions` that its settings allow."""

    def __init__(self, supply: Supply, switches: FaultSwitches, extensions: str = "all") -> None:
        self._extensions = extensions
        self._supply = supply
        self._switches = switches
        self._drawn: dict[tuple[str, tuple[str, ...], int, int], DeliveredKeys] = {}
        self._collected: dict[tuple[str, str, tuple[str, ...]], DeliveredKeys] = {}

    @property
    def terms(self) -> SupplyLimits:
        """The limits of the supply, which no fault changes."""
        return self._supply.terms

    async def remotes(self, caller: Caller) -> list[str]:
        """The SAEs that may share keys with the caller."""
        return await self._supply.remotes(caller)

    async def entropy(self, caller: Caller, size_bytes: int) -> bytes:
        """This many random bytes; no fault changes them."""
        return await self._supply.entropy(caller, size_bytes)

    async def status(self, caller: Caller, slave: str) -> PairStatus:
        """The state of the pair, with an empty store if exhausted."""
        status = await self._supply.status(caller, slave)
        if self._extensions == "none":
            status = replace(status, extension=None)
        return replace(status, stored=0) if self._switches.faults.exhausted else status

    async def draw(self, caller: Caller, demand: Demand) -> DeliveredKeys:
        """Draws keys. Fails without touching stored keys if exhausted; returns earlier keys if redelivering."""
        faults = self._faults()
        if faults.exhausted:
            # Requests that are invalid for other reasons get the same refusal here.
            statuses = [await self._supply.status(caller, slave) for slave in demand.slaves]
            raise UnavailableError(
                "STORE_EXHAUSTED",
                f"the store for KME {statuses[0].target_kme} is exhausted: no stored key is free; try again later",
            )
        request_key = caller.sae, demand.slaves, demand.number, demand.size_bits
        if request_key in self._drawn:
            return self._drawn[request_key]
        delivered = self._omit_ages(await self._supply.draw(caller, demand))
        if faults.redeliver:
            self._drawn[request_key] = delivered
        return delivered

    async def collect(
        self, caller: Caller, master: str, key_ids: Sequence[str], size_bits: int | None = None
    ) -> DeliveredKeys:
        """Collects keys: altered ones if they are to be wrong, the same ones again if redelivering."""
        faults = self._faults()
        request_key = caller.sae, master, tuple(key_ids)
        delivered = self._collected.get(request_key) or self._omit_ages(
            await self._supply.collect(caller, master, key_ids, size_bits)
        )
        if faults.redeliver:
            self._collected[request_key] = delivered
        if not faults.wrong_key:
            return delivered
        return replace(delivered, keys=[replace(each, key=_flip_bit(each.key)) for each in delivered.keys])

    def _omit_ages(self, delivered: DeliveredKeys) -> DeliveredKeys:
        if self._extensions == "all":
            return delivered
        keys = []
        for key in delivered.keys:
            rest = {name: value for name, value in (key.extension or {}).items() if name != "age_s"}
            keys.append(replace(key, extension=rest or None))
        return replace(delivered, keys=keys)

    def _faults(self) -> KmeFaults:
        """The current faults. Forgets the kept keys once redelivery is off."""
        faults = self._switches.faults
        if not faults.redeliver:
            self._drawn.clear()
            self._collected.clear()
        return faults


def delay_responses(switches: FaultSwitches) -> Middleware:
    """Delays every response except those of the admin API, which turns the fault off."""

    @web.middleware
    async def slow(request: web.Request, handler: _Respond) -> web.StreamResponse:
        response = await handler(request)
        if not request.path.startswith("/admin/"):
            await asyncio.sleep(switches.faults.slow_s)
        return response

    return slow


def _flip_bit(key: QkdKey) -> QkdKey:
    """Flips one bit, the smallest possible difference between two ends."""
    return replace(key, key=bytes([key.key[0] ^ 1]) + key.key[1:])
