"""One site of a relay route: decrypts shares with the pads of one link and encrypts them with those of the next.

Trusted relaying: between two pads a share is in this process's memory, never on its disk. Every hop waits for the
next one, so the master's KME learns of success only when the slave's KME holds the key.

Ordering: pads for the next link are reserved before those of the previous one are taken, so a route that fails for
lack of keys costs none. Pads that were used for encryption are forgotten at both ends if the transfer fails.
"""

import time
from collections.abc import Collection, Mapping, Sequence

import structlog
from msgspec.structs import replace

from qkms_qkd.kme.config.network_sections import Pair
from qkms_qkd.kme.link.channel import ChannelError, UnsupportedError
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.messages.link import AssignAnswer, Parts
from qkms_qkd.kme.messages.relay import Carry, CarryAnswer, Claim, Failure, FailureCode, Part, Probe, Reach
from qkms_qkd.kme.network.pads import PadStore, xor
from qkms_qkd.kme.network.shares import ShareStore
from qkms_qkd.kme.settings import Settings
from qkms_qkd.kme.store.pool import KeyNotFoundError, Pool, TooFewKeysError, stored_keys
from qkms_qkd.kme.store.sharing import Sharing
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.supply import RefusedError, StrangerError

log = structlog.get_logger(__name__)

_ATTEMPTS = 5
HOP_S = 0.5
"""Each site waits this much less than the one before it, so that its error arrives there in time."""


class Carrier:
    """Forwards shares between sites."""

    def __init__(
        self,
        settings: Settings,
        pool: Pool,
        pads: PadStore,
        shares: ShareStore,
        worker: Worker,
        links: Mapping[str, QuantumLink],
        sharing: Sharing,
    ) -> None:
        self._settings = settings
        self._own = settings.kme.id
        self._pool = pool
        self._pads = pads
        self._shares = shares
        self._worker = worker
        self._links = links
        self._sharing = sharing

    async def send(self, carry: Carry, shares: Sequence[bytes]) -> CarryAnswer:
        """Sends shares along their route. The parts of `carry` name only their deliveries."""
        link = self._links[carry.route[1]]
        try:
            reserved = await self._reserve(link, carry)
        except TooFewKeysError as error:
            return self._failed(link, "STORE_EXHAUSTED", str(error))
        return await self._pass_on(link, carry, shares, reserved)

    async def hear_claim(self, link: QuantumLink, claim: Claim) -> AssignAnswer:
        """Grants the peer its pads, unless one is missing or in use here."""
        return await self._worker.run(
            self._pads.grant, link.peer, claim.key_ids, not link.runs_model, self._worker.now_s()
        )

    async def hear_carry(self, link: QuantumLink, carry: Carry) -> CarryAnswer:
        """Receives shares from the previous site of the route. Raises RefusedError, StrangerError."""
        onward = self._onward(link, carry.route)
        self._check(carry)
        if onward is None:
            return await self._arrive(link, carry)
        try:
            reserved = await self._reserve(onward, carry)
        except TooFewKeysError as error:
            return self._failed(onward, "STORE_EXHAUSTED", str(error))
        taken = await self._worker.run(
            self._pads.take, link.peer, carry.parts, carry.size_bits, not link.runs_model, self._worker.now_s()
        )
        if taken is None:
            await self._worker.run(self._pool.release, reserved, ())
            return CarryAnswer(pads_refused=True)
        self._count(link, carry)
        shares = [xor(part.sealed, pad) for part, pad in zip(carry.parts, taken.keys, strict=True)]
        log.info("relay.carried", route=carry.route, keys=len(shares))
        return await self._pass_on(onward, replace(carry, age_s=max(carry.age_s, taken.age_s)), shares, reserved)

    async def reach(self, route: Sequence[str], within_s: float) -> Reach:
        """The state of a route's links, starting here."""
        link = self._links[route[1]]
        state = link.state()
        report = state.report if state.up else None
        near = Reach(
            await self._worker.run(self._pool.free, link.peer),
            state.up,
            report.qber if report else None,
            report.skr_bps if report else 0.0,
            (self._own, link.peer),
        )
        if len(route) == 2:
            return near
        try:
            return near.joined(await link.channel.probe(Probe(list(route), within_s)))
        except ChannelError as error:
            log.info("relay.probe_failed", peer=link.peer, reason=str(error))
            return Reach(0, False, None, 0.0, near.weakest)

    async def hear_probe(self, link: QuantumLink, probe: Probe) -> Reach:
        """Answers the previous site's question about the rest of the route. Raises RefusedError."""
        if self._onward(link, probe.route) is None:
            raise RefusedError("the route ends here")
        rest = probe.route[probe.route.index(self._own) :]
        return await self.reach(rest, max(HOP_S, probe.within_s - HOP_S))

    def _onward(self, link: QuantumLink, route: Sequence[str]) -> QuantumLink | None:
        """The link to the next site of the route; None when it ends here. Raises RefusedError."""
        network = self._settings.network
        place = route.index(self._own) if self._own in route else 0
        if network is None or place > network.max_relays + 1:
            raise RefusedError(f"KME {self._own} accepts no keys over such a long route ([network])")
        if place == 0 or route[place - 1] != link.peer or len(set(route)) < len(route):
            raise RefusedError("the route does not lead here, or passes a site twice")
        if place == len(route) - 1:
            return None
        onward = self._links.get(route[place + 1])
        if onward is None:
            raise RefusedError(f"KME {self._own} has no link to the next site of the route")
        return onward

    def _check(self, carry: Carry) -> None:
        keys = self._settings.keys
        pads_each = stored_keys(carry.size_bits, keys.size_bits)
        named = [key_id for part in carry.parts for key_id in part.pads]
        if not 8 <= carry.size_bits <= keys.max_size_bits or carry.size_bits % 8:
            raise RefusedError(f"size_bits shall be a multiple of 8, at most {keys.max_size_bits}")
        if not 1 <= len(carry.parts) <= keys.max_per_request or not 0 <= carry.share < carry.shares:
            raise RefusedError(f"parts shall be 1 to {keys.max_per_request}, share below shares")
        if any(len(p.pads) != pads_each or len(p.sealed) * 8 != carry.size_bits for p in carry.parts):
            raise RefusedError("each part shall have the given size, and as many pads as it needs")
        if len(set(named)) < len(named):
            raise RefusedError("a pad shall be used for only one share")

    async def _arrive(self, link: QuantumLink, carry: Carry) -> CarryAnswer:
        kme_of = self._settings.kme_of
        if kme_of(carry.slave) != self._own or kme_of(carry.master) != carry.route[0]:
            raise StrangerError
        age_s = await self._worker.run(
            self._shares.arrive, link.peer, carry, not link.runs_model, self._worker.now_s()
        )
        if age_s is None:
            return CarryAnswer(pads_refused=True)
        self._count(link, carry)
        log.info("relay.arrived", route=carry.route, master=carry.master, slave=carry.slave, keys=len(carry.parts))
        return CarryAnswer(age_s)

    async def _reserve(self, link: QuantumLink, carry: Carry, excluding: Collection[str] = ()) -> list[Parts]:
        free = await self._worker.run(self._pool.free, link.peer)
        self._sharing.draw(link.peer, _pair(carry), self._need(carry), free, time.monotonic())
        return await self._worker.run(
            self._pads.reserve, link.peer, len(carry.parts), carry.size_bits, link.parity, excluding
        )

    def _count(self, link: QuantumLink, carry: Carry) -> None:
        self._sharing.count(link.peer, _pair(carry), self._need(carry), time.monotonic())

    def _need(self, carry: Carry) -> int:
        """The number of stored keys that each link needs."""
        return len(carry.parts) * stored_keys(carry.size_bits, self._settings.keys.size_bits)

    async def _pass_on(
        self, link: QuantumLink, carry: Carry, shares: Sequence[bytes], reserved: list[Parts]
    ) -> CarryAnswer:
        """Sends shares over a link; retries with other pads if the first ones are in use there."""
        collided: set[str] = set()
        deadline_s = time.monotonic() + carry.within_s - HOP_S
        for attempt in range(_ATTEMPTS):
            try:
                if attempt:
                    reserved = await self._reserve(link, carry, collided)
                refused = await self._claim(link, reserved, deadline_s)
                if refused.unknown or refused.busy:
                    collided.update(refused.busy)
                    await self._worker.run(self._pool.release, reserved, refused.unknown)
                    self._sharing.give_back(link.peer, _pair(carry), self._need(carry))
                    continue
                answer = await self._under(link, replace(carry, within_s=_time_left(deadline_s)), shares, reserved)
            except TooFewKeysError as error:
                return self._failed(link, "STORE_EXHAUSTED", str(error))
            except KeyNotFoundError:
                await self._worker.run(self._pool.abandon, reserved)
                return self._failed(link, "STORE_EXHAUSTED", "the pads were discarded while being claimed")
            except ChannelError as error:
                await self._worker.run(self._pool.abandon, reserved)
                return self._failed(link, "LINK_DOWN", str(error), certain=error.definite)
            if not answer.pads_refused and answer.failure is None:
                await self._worker.run(self._pads.spent, reserved)
                return answer
            await self._worker.run(self._pool.abandon, reserved)
            if answer.failure is not None:
                return answer
        return self._failed(link, "STORE_EXHAUSTED", "both ends are drawing the same keys")

    async def _claim(self, link: QuantumLink, reserved: Sequence[Parts], deadline_s: float) -> AssignAnswer:
        claim = Claim([key_id for parts in reserved for key_id in parts.key_ids])
        try:
            return await link.channel.claim(claim, _time_left(deadline_s))
        except UnsupportedError:
            log.warning("relay.peer_outdated", peer=link.peer, problem="it may use the same pads; upgrade it")
            return AssignAnswer()

    async def _under(
        self, link: QuantumLink, carry: Carry, shares: Sequence[bytes], reserved: Sequence[Parts]
    ) -> CarryAnswer:
        pads = await self._worker.run(self._pads.open, reserved, carry.size_bits, self._worker.now_s())
        parts = [
            Part(part.delivery_id, hiding.key_ids, xor(share, pad))
            for part, share, hiding, pad in zip(carry.parts, shares, reserved, pads.keys, strict=True)
        ]
        age_s = max(carry.age_s, pads.age_s)
        return await link.channel.carry(replace(carry, parts=parts, age_s=age_s))

    def _failed(self, link: QuantumLink, code: FailureCode, reason: str, certain: bool = True) -> CarryAnswer:
        log.warning("relay.failed", link=[self._own, link.peer], code=code, reason=reason)
        return CarryAnswer(failure=Failure(code, (self._own, link.peer), reason, certain))


def _time_left(deadline_s: float) -> float:
    return max(HOP_S, deadline_s - time.monotonic())


def _pair(carry: Carry) -> Pair:
    return frozenset((carry.master, carry.slave))
