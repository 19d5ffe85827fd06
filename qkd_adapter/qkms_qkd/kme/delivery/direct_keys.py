"""Keys of this KME's own links: drawn for a master here, held for a slave at the other end.

A draw reserves keys here, has the peer KME assign them to the slave, and only then delivers them. Both ends
therefore hold a key before either delivers it. If the peer's response is lost, both ends forget the keys. `supply`
decides who may draw, and what to do when a link has no keys.
"""

import time

import structlog
from msgspec.structs import replace

from qkms_qkd.kme.config.network_sections import Pair
from qkms_qkd.kme.link.channel import ChannelError, HelloRequiredError
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.messages.link import Assign, AssignResponse, Parts
from qkms_qkd.kme.store.pool import KeyNotFoundError, Pool, TooFewKeysError, describe_key, stored_keys
from qkms_qkd.kme.store.sharing import OverShareError, Sharing
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.supply import DeliveredKeys, UnavailableError

log = structlog.get_logger(__name__)

_ATTEMPTS = 5


class DirectKeys:
    """Draws keys from links."""

    def __init__(self, pool: Pool, worker: Worker, sharing: Sharing, key_bits: int) -> None:
        self._pool = pool
        self._worker = worker
        self._sharing = sharing
        self._key_bits = key_bits

    async def stored(self, link: QuantumLink) -> int:
        """The number of keys of the default size that can be drawn from this link."""
        return await self._worker.run(self._pool.free, link.peer)

    async def draw(self, link: QuantumLink, master: str, slave: str, number: int, size_bits: int) -> DeliveredKeys:
        """Draws fresh keys for the master, held for the slave at the peer. Raises UnavailableError."""
        collided: set[str] = set()
        pair = frozenset((master, slave))
        counted = await self._admit(link, pair, number * stored_keys(size_bits, self._key_bits))
        for _ in range(_ATTEMPTS):
            assign = Assign(master, slave, size_bits, [])
            try:
                deliveries = await self._reserve(link, assign, number, collided)
            except UnavailableError:
                self._sharing.refund(link.peer, pair, counted)
                raise
            if await self._assign_at_peer(link, replace(assign, deliveries=deliveries), collided):
                return await self._deliver(deliveries)
        self._sharing.refund(link.peer, pair, counted)
        raise UnavailableError("STORE_EXHAUSTED", "both ends are drawing the same keys; try again")

    async def handle_assign(self, link: QuantumLink, demand: Assign) -> AssignResponse:
        """Assigns keys that the peer drew for one of our SAEs."""
        now_s = self._worker.now_s()
        response = await self._worker.run(self._pool.assign, link.peer, demand, not link.runs_model, now_s)
        if not response.unknown and not response.busy:
            self._sharing.count(link.peer, _pair(demand), _size(demand), time.monotonic())
        return response

    async def _admit(self, link: QuantumLink, pair: Pair, need: int) -> int:
        """Counts `need` stored keys against the pair's share of the link, and returns how many were counted.

        Raises UnavailableError if the pair would exceed its share.
        """
        try:
            return self._sharing.draw(link.peer, pair, need, await self.stored(link), time.monotonic())
        except OverShareError as error:
            raise UnavailableError(
                "STORE_EXHAUSTED",
                f"the link to KME {link.peer} refuses keys to this pair: {error}; try again later",
            ) from None

    async def _reserve(self, link: QuantumLink, demand: Assign, number: int, excluding: set[str]) -> list[Parts]:
        try:
            return await self._worker.run(self._pool.reserve, link.peer, demand, number, link.parity, excluding)
        except TooFewKeysError as error:
            raise UnavailableError(
                "STORE_EXHAUSTED",
                f"the store of the link to KME {link.peer} is exhausted: {error}; try again later",
            ) from None

    async def _assign_at_peer(self, link: QuantumLink, demand: Assign, collided: set[str]) -> bool:
        """Asks the peer KME to hold the reserved keys for the slave, and returns whether it does.

        If it does not, the keys are freed or deleted, and those in use at the peer are added to `collided`. Raises
        UnavailableError if the peer cannot be asked.
        """
        try:
            response = await link.channel.assign(demand)
        except (ChannelError, HelloRequiredError) as error:
            if isinstance(error, ChannelError) and not error.definite:
                await self._worker.run(self._pool.abandon, demand.deliveries)
            else:
                await self._worker.run(self._pool.release, demand.deliveries, ())
                self._sharing.refund(link.peer, _pair(demand), _size(demand))
            log.warning("draw.peer_failed", peer=link.peer, reason=str(error))
            raise UnavailableError(
                "LINK_DOWN",
                f"KME {link.peer} does not respond, so both ends cannot hold the same key; try again later",
            ) from error
        if not response.unknown and not response.busy:
            return True
        collided.update(response.busy)
        await self._worker.run(self._pool.release, demand.deliveries, response.unknown)
        return False

    async def _deliver(self, deliveries: list[Parts]) -> DeliveredKeys:
        try:
            keys = await self._worker.run(self._pool.deliver, deliveries, self._worker.now_s())
        except KeyNotFoundError:
            await self._worker.run(self._pool.abandon, deliveries)
            raise UnavailableError(
                "STORE_EXHAUSTED", "the keys were discarded while being drawn; try again"
            ) from None
        return DeliveredKeys([describe_key(key) for key in keys])


def _pair(demand: Assign) -> Pair:
    return frozenset((demand.master, demand.slave))


def _size(demand: Assign) -> int:
    """Returns how many stored keys the deliveries are made of."""
    return sum(len(parts.key_ids) for parts in demand.deliveries)
