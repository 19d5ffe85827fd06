"""Server side of the channel between KMEs. The caller must have the identity of a configured peer.

Mutual TLS has verified the certificate. Its URI SAN selects the link, so a peer can act only on its own link.
Anybody else gets 403, even with a certificate of the same CA.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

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
from qkms_qkd.serving.messages import Response, encode_response, refusal
from qkms_qkd.serving.parsing import MalformedBody, decode_body
from qkms_qkd.serving.supply import RefusedError, UnauthorizedError
from qkms_qkd.serving.web import as_aiohttp, no_body, peer_certificate, read_body

log = structlog.get_logger(__name__)

_Handler = Callable[[QuantumLink, Any], Awaitable[Response]]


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
        self._operations: dict[str, tuple[type[msgspec.Struct], _Handler]] = {
            "hello": (Hello, self._hello),
            "offer": (Offer, self._offer),
            "assign": (Assign, self._assign),
            "claim": (Claim, self._claim),
            "carry": (Transfer, self._transfer),
            "probe": (Probe, self._probe),
            "discard": (Discard, self._discard),
            "faults": (Faults, self._faults),
        }

    def add_routes(self, router: web.UrlDispatcher) -> None:
        """Registers the endpoints."""
        for operation in self._operations:
            router.add_post(f"/link/v1/{operation}", partial(self._serve, operation))

    async def handle(self, link: QuantumLink, operation: str, body: bytes) -> Response:
        """Responds to a request from the authenticated peer of `link`."""
        struct, handler = self._operations[operation]
        try:
            message = decode_body(body, struct)
        except MalformedBody as error:
            return refusal(400, f"the request {error}")
        try:
            return await handler(link, message)
        except HelloRequiredError:
            return refusal(HELLO_REQUIRED, "send hello first")
        except RefusedError as error:
            return refusal(400, str(error))
        except UnauthorizedError:
            return Response(403, code=UnauthorizedError.code)

    async def _serve(self, operation: str, request: web.Request) -> web.Response:
        identity = alternative_name(peer_certificate(request), "URI")
        link = self._links.get(identity or "")
        if link is None:
            log.warning("link.stranger", caller=identity, path=request.path)
            return no_body(403)
        return as_aiohttp(await self.handle(link, operation, await read_body(request)))

    async def _hello(self, link: QuantumLink, hello: Hello) -> Response:
        if link.runs_model:
            return refusal(400, f"KME {self._settings.kme.id} runs this link and sends hello itself")
        if hello.key_bits != self._settings.keys.size_bits:
            return refusal(
                400,
                f"keys.size_bits is {self._settings.keys.size_bits} at KME {self._settings.kme.id} and "
                f"{hello.key_bits} at KME {link.peer}; make them equal",
            )
        return encode_response(await link.handle_hello(hello))

    async def _offer(self, link: QuantumLink, offer: Offer) -> Response:
        size = self._settings.keys.size_bits
        if any(len(key.key) * 8 != size for key in offer.keys):
            return refusal(400, f"each key shall have {size} bits")
        await link.handle_offer(offer)
        return encode_response(EmptyResponse())

    async def _assign(self, link: QuantumLink, demand: Assign) -> Response:
        self._delivery.check_parties(link, demand)
        return encode_response(await self._direct.handle_assign(link, demand))

    async def _claim(self, link: QuantumLink, claim: Claim) -> Response:
        return encode_response(await self._forwarder.handle_claim(link, claim))

    async def _transfer(self, link: QuantumLink, transfer: Transfer) -> Response:
        return encode_response(await self._forwarder.handle_transfer(link, transfer))

    async def _probe(self, link: QuantumLink, probe: Probe) -> Response:
        return encode_response(await self._forwarder.handle_probe(link, probe))

    async def _discard(self, link: QuantumLink, message: Discard) -> Response:
        await link.handle_discard(message.key_ids)
        return encode_response(EmptyResponse())

    async def _faults(self, link: QuantumLink, faults: Faults) -> Response:
        if not link.runs_model:
            return refusal(400, f"KME {link.peer} runs this link")
        try:
            return encode_response(await link.set_faults(faults))
        except ChannelError as error:
            return refusal(503, str(error))
