"""Admin API on the SAE listener: shows links and faults, and injects faults. Only for principals in `kme.admins`.

    GET /admin/v1/links                  {"links": [link, ...], "kme_faults": KmeFaults}
    PUT /admin/v1/links/{peer}/faults    body: Faults; omitted fields are off; returns the link
    GET /admin/v1/faults                 KmeFaults of the whole KME
    PUT /admin/v1/faults                 body: KmeFaults; omitted fields are off; returns them

Everybody else gets 403, whatever the path. Settings cannot be changed here.
"""

from collections.abc import Mapping

import structlog
from aiohttp import web
from msgspec.structs import asdict

from qkms_qkd.http.identity import principal
from qkms_qkd.kme.config.settings import Settings
from qkms_qkd.kme.delivery.direct_keys import DirectKeys
from qkms_qkd.kme.delivery.faulty_supply import FaultSwitches
from qkms_qkd.kme.faults import Faults, KmeFaults
from qkms_qkd.kme.link.channel import ChannelError, HelloRequiredError
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.serving.parsing import MalformedBody, decode_body
from qkms_qkd.serving.web import Handler, json_response, peer_certificate, read_body, refusal

log = structlog.get_logger(__name__)


class AdminApi:
    """The admin API of one KME."""

    def __init__(
        self, settings: Settings, direct: DirectKeys, links: Mapping[str, QuantumLink], switches: FaultSwitches
    ) -> None:
        self._settings = settings
        self._direct = direct
        self._links = links
        self._switches = switches

    def add_routes(self, router: web.UrlDispatcher) -> None:
        """Registers the endpoints."""
        router.add_get("/admin/v1/links", self._admin_only(self._list), allow_head=False)
        router.add_put("/admin/v1/links/{peer}/faults", self._admin_only(self._set_link_faults))
        router.add_get("/admin/v1/faults", self._admin_only(self._faults), allow_head=False)
        router.add_put("/admin/v1/faults", self._admin_only(self._set_faults))

    def _admin_only(self, handler: Handler) -> Handler:
        async def guarded(request: web.Request) -> web.Response:
            caller = principal(peer_certificate(request))
            if caller in self._settings.kme.admins:
                return await handler(request)
            log.warning("admin.stranger", caller=caller, path=request.path)
            return refusal(403, "the caller is not an administrator of this KME (kme.admins)")

        return guarded

    async def _list(self, _: web.Request) -> web.Response:
        links = [await self._describe(link) for link in self._links.values()]
        return json_response({"links": links, "kme_faults": self._switches.faults})

    async def _faults(self, _: web.Request) -> web.Response:
        return json_response(self._switches.faults)

    async def _set_faults(self, request: web.Request) -> web.Response:
        try:
            faults = decode_body(await read_body(request), KmeFaults)
        except MalformedBody as error:
            return refusal(400, f"faults: the request {error}")
        await self._switches.set(faults)
        log.warning("admin.kme_faults_set", principal=principal(peer_certificate(request)), **asdict(faults))
        return json_response(faults)

    async def _set_link_faults(self, request: web.Request) -> web.Response:
        link = self._links.get(request.match_info["peer"])
        if link is None:
            return refusal(404, f"KME {self._settings.kme.id} has no link to {request.match_info['peer'][:128]}")
        try:
            faults = decode_body(await read_body(request), Faults)
        except MalformedBody as error:
            return refusal(400, f"faults: the request {error}")
        try:
            await link.set_faults(faults)
        except (ChannelError, HelloRequiredError) as error:
            return refusal(503, f"KME {link.peer} runs this link and does not respond ({error}); try again")
        log.warning("admin.faults_set", peer=link.peer, principal=principal(peer_certificate(request)))
        return json_response(await self._describe(link))

    async def _describe(self, link: QuantumLink) -> dict[str, object]:
        state = link.state()
        report = state.report
        section = next(section for section in self._settings.links if section.peer == link.peer)
        return {
            "peer": link.peer,
            "length_km": section.length_km,
            "pulse_rate_hz": section.pulse_rate_hz,
            "runs_model": state.running_end,
            "link_state": "up" if state.up else "down",
            "qber": report.qber if report and state.up else None,
            "skr_bps": report.skr_bps if report and state.up else 0.0,
            "discarded_blocks": report.discarded_blocks if report else 0,
            "stored_key_count": await self._direct.stored(link),
            "max_key_count": self._settings.keys.max_stored,
            "faults": report.faults if report else None,
        }
