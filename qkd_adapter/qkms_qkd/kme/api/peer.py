"""Server side of the channel between KMEs. The caller must have the identity of a configured peer.

Mutual TLS has verified the certificate. Its URI SAN selects the link, so a peer can act only on its own link.
Anybody else gets 403, even with a certificate of the same CA.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import TypeVar

import msgspec
import structlog
from aiohttp import web

from qkms_qkd.http.identity import alternative_name
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.delivery.direct_keys import DirectKeys
from qkms_qkd.kme.delivery.supply import Delivery
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link.channel import HELLO_REQUIRED, ChannelError, EmptyResponse, HelloRequiredError
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.messages.link import Assign, Discard, Hello, Offer
from qkms_qkd.kme.messages.relay import Claim, Probe, Transfer
from qkms_qkd.kme.network.forwarder import Forwarder
from qkms_qkd.serving.parsing import MalformedBody, decode_body
from qkms_qkd.serving.supply import RefusedError, UnauthorizedError
from qkms_qkd.serving.web import json_response, no_body, peer_certificate, read_body, refusal

log = structlog.get_logger(__name__)

_Struct = TypeVar("_Struct", bound=msgspec.Struct)


class LinkApi:
    """The requests that peers may send to one KME."""

    def __init__(
        self,
        settings: Settings,
        delivery: Delivery,
        direct: DirectKeys,
        forwarder: Forwarder,
        links: Mapping[str, QuantumLink],
    ) -> None:
        self._settings = settings
        self._delivery = delivery
        self._direct = direct
        self._forwarder = forwarder
        self._links = {
            section.identity(settings.kme.trust_domain): links[section.peer] for section in settings.links
        }

    def add_routes(self, router: web.UrlDispatcher) -> None:
        """Registers the endpoints."""
        router.add_post("/link/v1/hello", self._for_peer(Hello, self._hello))
        router.add_post("/link/v1/offer", self._for_peer(Offer, self._offer))
        router.add_post("/link/v1/assign", self._for_peer(Assign, self._assign))
        router.add_post("/link/v1/claim", self._for_peer(Claim, self._claim))
        router.add_post("/link/v1/carry", self._for_peer(Transfer, self._transfer))
        router.add_post("/link/v1/probe", self._for_peer(Probe, self._probe))
        router.add_post("/link/v1/discard", self._for_peer(Discard, self._discard))
        router.add_post("/link/v1/faults", self._for_peer(Faults, self._faults))

    def _for_peer(
        self, struct: type[_Struct], handler: Callable[[QuantumLink, _Struct], Awaitable[web.Response]]
    ) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def for_peer(request: web.Request) -> web.Response:
            identity = alternative_name(peer_certificate(request), "URI")
            link = self._links.get(identity or "")
            if link is None:
                log.warning("link.stranger", caller=identity, path=request.path)
                return no_body(403)
            try:
                message = decode_body(await read_body(request), struct)
            except MalformedBody as error:
                return refusal(400, f"the request {error}")
            try:
                return await handler(link, message)
            except HelloRequiredError:
                return refusal(HELLO_REQUIRED, "send hello first")
            except RefusedError as error:
                return refusal(400, str(error))
            except UnauthorizedError:
                return no_body(403)

        return for_peer

    async def _hello(self, link: QuantumLink, hello: Hello) -> web.Response:
        if link.runs_model:
            return refusal(400, f"KME {self._settings.kme.id} runs this link and sends hello itself")
        if hello.key_bits != self._settings.keys.size_bits:
            return refusal(
                400,
                f"keys.size_bits is {self._settings.keys.size_bits} at KME {self._settings.kme.id} and "
                f"{hello.key_bits} at KME {link.peer}; make them equal",
            )
        return json_response(await link.handle_hello(hello))

    async def _offer(self, link: QuantumLink, offer: Offer) -> web.Response:
        size = self._settings.keys.size_bits
        if any(len(key.key) * 8 != size for key in offer.keys):
            return refusal(400, f"each key shall have {size} bits")
        await link.handle_offer(offer)
        return json_response(EmptyResponse())

    async def _assign(self, link: QuantumLink, demand: Assign) -> web.Response:
        self._delivery.check_parties(link, demand)
        return json_response(await self._direct.handle_assign(link, demand))

    async def _claim(self, link: QuantumLink, claim: Claim) -> web.Response:
        return json_response(await self._forwarder.handle_claim(link, claim))

    async def _transfer(self, link: QuantumLink, transfer: Transfer) -> web.Response:
        return json_response(await self._forwarder.handle_transfer(link, transfer))

    async def _probe(self, link: QuantumLink, probe: Probe) -> web.Response:
        return json_response(await self._forwarder.handle_probe(link, probe))

    async def _discard(self, link: QuantumLink, message: Discard) -> web.Response:
        await link.handle_discard(message.key_ids)
        return json_response(EmptyResponse())

    async def _faults(self, link: QuantumLink, faults: Faults) -> web.Response:
        if not link.runs_model:
            return refusal(400, f"KME {link.peer} runs this link")
        try:
            return json_response(await link.set_faults(faults))
        except ChannelError as error:
            return refusal(503, str(error))
