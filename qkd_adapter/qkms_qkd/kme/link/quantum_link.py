"""One end of a simulated link: distils keys, hands them to the peer, and keeps both ends in step.

The end with the smaller KME id runs the model. Keys are random bytes whose number and QBER follow the decoy-state
figures (`production`), or both come from simulated pulses (`pulse_production`). As on a real link, no key is
distilled while the peer does not respond. Both ends tell each other which keys to forget. `kme.delivery` handles
the draws.
"""

import asyncio
import sqlite3
import time
import uuid
from dataclasses import dataclass
from typing import TYPE_CHECKING

import structlog

from qkms.faults import fault
from qkms_qkd.kme.config.settings import KeysSection, LinkSection
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link.channel import Channel, ChannelError, HelloRequiredError
from qkms_qkd.kme.link.production import GivenProduction, Production
from qkms_qkd.kme.messages.link import Hello, HelloResponse, LinkReport, Offer
from qkms_qkd.kme.store.link_store import LinkStore
from qkms_qkd.kme.store.worker import Worker

if TYPE_CHECKING:
    from qkms_qkd.kme.link.pulse_production import PulseProduction

log = structlog.get_logger(__name__)

_OFFER_KEYS = 500
_IDLE_S = 1.0
_SILENCE_S = 5.0
"""After this long without a message from the peer the link counts as down: several rounds, even on a busy
machine."""


@dataclass(frozen=True, slots=True)
class LinkState:
    """The link as this end sees it; `report` is None before the first one."""

    up: bool
    running_end: bool
    report: LinkReport | None


class QuantumLink:
    """The link from KME `own_id` to `link.peer`. Reads the store, so create it before the worker's first call."""

    def __init__(
        self, own_id: str, link: LinkSection, keys: KeysSection, store: LinkStore, worker: Worker, channel: Channel
    ) -> None:
        self.peer = link.peer
        self.runs_model = own_id < link.peer
        self.parity = 1 if self.runs_model else 0
        """Parity of the key numbers that this end draws first, so that the two ends seldom collide."""
        self.channel = channel
        self._link = link
        self._keys = keys
        self._store = store
        self._worker = worker
        self._incarnation = uuid.uuid4().hex
        self._production = _production(link, keys)
        if self.runs_model:
            self._production.set_faults(store.faults(), time.monotonic())
        self._hello_sent = False
        self._peer_incarnation = ""
        self._peer_store_id = ""
        self._block_due_s = 0.0
        self._received: LinkReport | None = None
        self._last_contact_s = -_SILENCE_S
        self._wake = asyncio.Event()
        self._peer_error = ""

    def state(self) -> LinkState:
        """The state of the link. It is up if the quantum channel is intact and the peer was heard recently."""
        report = self._report() if self.runs_model else self._received
        recent = time.monotonic() - self._last_contact_s < _SILENCE_S
        up = recent and report is not None and not report.faults.cut
        return LinkState(up, self.runs_model, report)

    async def run(self) -> None:
        """Runs until cancelled. Only a failure of the store ends it, because keys could then be used twice."""
        while True:
            pause_s = _IDLE_S
            try:
                pause_s = await self._round()
                self._log_peer_error("")
            except HelloRequiredError:
                self._hello_sent = False
                pause_s = 0.0
            except ChannelError as error:
                self._hello_sent = False
                self._log_peer_error(str(error))
            except sqlite3.Error:
                raise
            except Exception as error:
                self._hello_sent = False
                log.error("link.round_failed", peer=self.peer, **fault(error))
            await self._sleep(pause_s)

    async def set_faults(self, faults: Faults) -> LinkReport:
        """Sets the faults of the link, through the peer if that one runs the model. Raises ChannelError."""
        if not self.runs_model:
            self._received = await self.channel.set_faults(faults)
            return self._received
        await self._worker.run(self._store.set_faults, faults)
        self._production.set_faults(faults, time.monotonic())
        self._wake.set()
        log.warning("link.faults_set", peer=self.peer, **_fields(faults))
        return self._report()

    async def handle_hello(self, hello: Hello) -> HelloResponse:
        """Responds to the hello of the running end: both ends agree on the keys that they hold."""
        dropped = await self._worker.run(self._store.drop_unknown, hello.known)
        known = await self._worker.run(self._store.known)
        self._peer_incarnation = hello.incarnation
        self._peer_store_id = hello.store_id
        log.info("link.resynchronised", peer=self.peer, common=len(known), dropped=dropped)
        return HelloResponse(known)

    async def handle_offer(self, offer: Offer) -> None:
        """Stores finished keys from the running end. Raises HelloRequiredError before its hello."""
        if offer.incarnation != self._peer_incarnation:
            raise HelloRequiredError
        if offer.keys:
            await self._worker.run(self._store.accept, self._peer_store_id, offer.keys, self._worker.now_s())
        was_up = self.state().up
        self._received = offer.report
        self._last_contact_s = time.monotonic()
        if self.state().up != was_up:
            log.info("link.up" if self.state().up else "link.down", peer=self.peer, qber=offer.report.qber)

    async def handle_discard(self, key_ids: list[str]) -> None:
        """Forgets keys at the peer's request."""
        await self._worker.run(self._store.forget, key_ids)

    async def _round(self) -> float:
        """One exchange with the peer. Returns the pause after it (seconds)."""
        if forgotten := await self._worker.run(self._store.discarding):
            await self.channel.discard(forgotten)
            await self._worker.run(self._store.forget, forgotten)
        if not self.runs_model:
            return _IDLE_S
        if not self._hello_sent:
            await self._send_hello()
        if time.monotonic() >= self._block_due_s:
            room = await self._distil()
            self._block_due_s = time.monotonic() + (
                self._link.block_s if room else max(_IDLE_S, self._link.block_s)
            )
        await self._offer_keys()
        self._last_contact_s = time.monotonic()
        return max(0.0, min(_IDLE_S, self._block_due_s - self._last_contact_s))

    async def _send_hello(self) -> None:
        known = await self._worker.run(self._store.known)
        hello = Hello(self._incarnation, self._worker.store_id, self._keys.size_bits, known)
        response = await self.channel.hello(hello)
        dropped = await self._worker.run(self._store.drop_unknown, response.known)
        # Pulses sent while nobody received them are lost.
        self._production.restart(time.monotonic())
        self._hello_sent = True
        log.info("link.resynchronised", peer=self.peer, common=len(response.known), dropped=dropped)

    async def _distil(self) -> int:
        """Closes the block and stores its keys. Returns the room left in the store."""
        stock = await self._worker.run(self._store.stock)
        room = max(0, self._keys.max_stored - stock)
        discarded = self._production.discarded_blocks
        keys = await self._production.distil(self._keys.size_bits, room, time.monotonic())
        if self._production.discarded_blocks > discarded and not self._production.faults.cut:
            reason = self._production.discard_reason
            qber = self._production.quality.qber
            log.warning("link.block_discarded", peer=self.peer, qber=qber, reason=reason)
        if keys:
            await self._worker.run(self._store.add, keys, self._worker.now_s())
        return room - len(keys)

    async def _offer_keys(self) -> None:
        """Offers keys until the peer holds every finished one; at least once, as a heartbeat."""
        while True:
            keys = await self._worker.run(self._store.offered, _OFFER_KEYS, self._worker.now_s())
            await self.channel.offer(Offer(self._incarnation, self._report(), keys))
            await self._worker.run(self._store.confirm, [key.key_id for key in keys])
            if len(keys) < _OFFER_KEYS:
                return

    def _report(self) -> LinkReport:
        now = self._production.quality
        return LinkReport(
            qber=now.qber,
            skr_bps=now.skr_bps,
            discarded_blocks=self._production.discarded_blocks,
            faults=self._production.faults,
        )

    def _log_peer_error(self, peer_error: str) -> None:
        if peer_error and not self._peer_error:
            log.warning("link.peer_unreachable", peer=self.peer, reason=peer_error)
        elif self._peer_error and not peer_error:
            log.info("link.peer_reached", peer=self.peer)
        self._peer_error = peer_error

    async def _sleep(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self._wake.wait()
        except TimeoutError:
            return
        self._wake.clear()


def _production(link: LinkSection, keys: KeysSection) -> Production | PulseProduction:
    if link.model == "rates":
        return Production(link.length_km, link.pulse_rate_hz, keys.max_qber, time.monotonic())
    if link.model == "given":
        return GivenProduction(
            link.length_km,
            link.pulse_rate_hz,
            keys.max_qber,
            time.monotonic(),
            secret_bps=link.secret_bps,
            qber=link.qber,
        )
    # Imports numpy, which no other part of a KME needs.
    from qkms_qkd.kme.link.pulse_production import PulseProduction

    return PulseProduction(link.length_km, link.pulse_rate_hz, keys.max_qber, time.monotonic(), link.block_s)


def _fields(faults: Faults) -> dict[str, bool | float]:
    return {name: getattr(faults, name) for name in faults.__struct_fields__}
