"""Keys for SAEs whose KMEs have no usable link: the master's KME draws them at random and has them relayed.

A key is the XOR of shares, one for each requested disjoint route. A slave whose link is usable gets the key over
that link alone, where nobody is in between. Several slaves get the same key, each over its own routes.

A link that failed is avoided for a while, and the whole draw starts again with other key_IDs. Shares that arrived
from the failed attempt are never named to anybody, and expire. Routes are not chosen by quality.
"""

import asyncio
import secrets
import time
import uuid
from collections.abc import Sequence
from functools import reduce

import structlog

from qkms_qkd.kme.config.network_sections import NetworkSection
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.messages.relay import EncryptedShare, Failure, RouteState, Transfer
from qkms_qkd.kme.network.forwarder import HOP_S, Forwarder
from qkms_qkd.kme.network.pads import xor
from qkms_qkd.kme.network.route import Edge, Route, relays
from qkms_qkd.kme.network.shares import ShareStore
from qkms_qkd.kme.network.topology import Topology
from qkms_qkd.kme.store.pool import describe_relayed_key, stored_keys
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.supply import DeliveredKeys, Demand, UnavailableError

log = structlog.get_logger(__name__)

_ATTEMPTS = 6
_SITE_S = 2.0
_AVOID_S = 10.0


class _AttemptFailed(Exception):
    """An attempt failed at this link; another route may work."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.reason)
        self.failure = failure


class NoRouteError(UnavailableError):
    """There are fewer disjoint routes than requested. `weakest`: the state of the last route that was too weak."""

    def __init__(self, target: str, wanted: int, found: int, weakest: RouteState | None) -> None:
        down = weakest is None or not weakest.up
        why = f"; {' - '.join(weakest.weakest)} has {weakest.stored} keys" if weakest else ""
        super().__init__(
            "LINK_DOWN" if down else "STORE_EXHAUSTED",
            f"KME {target} can be reached by {found} of {wanted} disjoint routes now{why}; try again later",
        )


class Relaying:
    """Relaying as the master's KME does it."""

    def __init__(
        self, settings: Settings, network: NetworkSection, forwarder: Forwarder, shares: ShareStore, worker: Worker
    ) -> None:
        self._settings = settings
        self._own = settings.kme.id
        self._network = network
        self._forwarder = forwarder
        self._shares = shares
        self._worker = worker
        own = [(self._own, link.peer) for link in settings.links]
        self._topology = Topology(frozenset(pair) for pair in [*network.links, *own])
        self._reachable = self._topology.within(self._own, network.max_relays)
        self._avoided: dict[Edge, float] = {}

    def is_reachable(self, kme: str) -> bool:
        """Whether any route leads to this KME when all links work."""
        return kme in self._reachable

    async def route_status(self, kme: str) -> tuple[list[str], RouteState]:
        """The relays of a key that is drawn now, and the state of all its routes. Raises UnavailableError."""
        routes, route_states = await self._find_routes(kme, self._network.disjoint_routes, 1, set())
        return [relay for route in routes for relay in relays(route)], reduce(RouteState.combine, route_states)

    async def draw(self, master: str, demand: Demand, disjoint_routes: int) -> DeliveredKeys:
        """Draws fresh keys, held for every slave at its KME. Raises UnavailableError."""
        short: set[Edge] = set()
        failures: list[Failure] = []
        for _ in range(_ATTEMPTS):
            try:
                return await self._attempt(master, demand, disjoint_routes, short)
            except _AttemptFailed as error:
                log.warning("relay.attempt_failed", link=error.failure.link, reason=error.failure.reason)
                self._avoid(error.failure, short)
                failures.append(error.failure)
            except NoRouteError:
                _raise_if_exhausted(failures)
                raise
        _raise_if_exhausted(failures)
        raise UnavailableError(
            "LINK_DOWN", f"relaying failed {_ATTEMPTS} times over different links; try again later"
        )

    async def _attempt(self, master: str, demand: Demand, disjoint_routes: int, short: set[Edge]) -> DeliveredKeys:
        keys = [secrets.token_bytes(demand.size_bits // 8) for _ in range(demand.number)]
        parts = [EncryptedShare(str(uuid.uuid4()), [], b"") for _ in keys]
        passed: set[str] = set()
        ages = [0.0]
        fewest = disjoint_routes
        for slave in demand.slaves:
            kme = self._settings.kme_of(slave)
            assert kme is not None
            if kme == self._own:
                whole = self._build_transfer([kme], master, slave, demand.size_bits, 0, 1, parts)
                await self._worker.run(self._shares.put, whole, keys, self._worker.now_s())
                continue
            need = demand.number * stored_keys(demand.size_bits, self._settings.keys.size_bits)
            routes, _ = await self._find_routes(kme, disjoint_routes, need, short)
            transfers = [
                self._build_transfer(route, master, slave, demand.size_bits, i, len(routes), parts)
                for i, route in enumerate(routes)
            ]
            ages += await self._send_all(transfers, _split(keys, len(routes)))
            relaying = {relay for route in routes for relay in relays(route)}
            passed |= relaying
            fewest = min(fewest, len(routes)) if relaying else fewest
        return DeliveredKeys(
            [
                describe_relayed_key(part.delivery_id, key, max(ages), passed, fewest)
                for part, key in zip(parts, keys, strict=True)
            ]
        )

    async def _send_all(self, transfers: Sequence[Transfer], shares: Sequence[Sequence[bytes]]) -> list[float]:
        """Sends all transfers, and returns the age of each one's oldest pad.

        If one fails, it raises _AttemptFailed after all have ended.
        """
        responses = await asyncio.gather(*map(self._forwarder.send, transfers, shares, strict=False))
        for response in responses:
            if response.failure is not None:
                raise _AttemptFailed(response.failure)
        return [response.age_s for response in responses]

    def _build_transfer(
        self,
        route: Sequence[str],
        master: str,
        slave: str,
        size_bits: int,
        share: int,
        shares: int,
        parts: list[EncryptedShare],
    ) -> Transfer:
        return Transfer(
            route=list(route),
            master=master,
            slave=slave,
            size_bits=size_bits,
            share=share,
            shares=shares,
            age_s=0.0,
            within_s=self._within_s(route),
            parts=parts,
        )

    async def _find_routes(
        self, kme: str, wanted: int, need: int, short: set[Edge]
    ) -> tuple[list[Route], list[RouteState]]:
        """Disjoint routes whose links all have at least `need` keys. Adds links with fewer keys to `short`.

        Raises NoRouteError.
        """
        weakest: RouteState | None = None
        while True:
            avoiding = {*short, *self._avoided_links()}
            routes = self._topology.routes(self._own, kme, wanted, self._network.max_relays, avoiding)
            if routes and not relays(routes[0]):
                routes = routes[:1]
            elif len(routes) < wanted:
                raise NoRouteError(kme, wanted, len(routes), weakest)
            route_states = await asyncio.gather(
                *(self._forwarder.route_state(r, self._within_s(r)) for r in routes)
            )
            weak = [route_state for route_state in route_states if route_state.stored < need]
            if not weak:
                return routes, route_states
            weakest = weak[0]
            short.update(frozenset(route_state.weakest) for route_state in weak)

    def _avoid(self, failure: Failure, short: set[Edge]) -> None:
        link = frozenset(failure.link)
        short.add(link)
        if failure.code == "LINK_DOWN":
            self._avoided[link] = time.monotonic() + _AVOID_S

    def _avoided_links(self) -> list[Edge]:
        now = time.monotonic()
        return [link for link, until in self._avoided.items() if until > now]

    def _within_s(self, route: Sequence[str]) -> float:
        return _SITE_S + 2 * HOP_S * len(route)


def _raise_if_exhausted(failures: Sequence[Failure]) -> None:
    """Raises UnavailableError if the last attempt failed at a link that works but had no keys for the pair."""
    if failures and failures[-1].code == "STORE_EXHAUSTED":
        link = " - ".join(failures[-1].link)
        reason = failures[-1].reason
        raise UnavailableError(
            "STORE_EXHAUSTED", f"the link {link} has no keys for this pair: {reason}; try again later"
        ) from None


def _split(keys: Sequence[bytes], ways: int) -> list[list[bytes]]:
    """Splits every key into one share per route. All shares of a key XOR to it; fewer reveal nothing about it."""
    ways_of_each = []
    for key in keys:
        noise = [secrets.token_bytes(len(key)) for _ in range(ways - 1)]
        ways_of_each.append([*noise, reduce(xor, noise, key)])
    return [list(way) for way in zip(*ways_of_each, strict=True)]
