"""Replaces HTTPS between two KMEs, and records the keys and pads that pass."""

import asyncio
from collections.abc import Mapping

import msgspec

from qkms_chaos.simulation.cluster.qkd.key_log import KeyLog
from qkms_chaos.simulation.cluster.qkd.site import Site
from qkms_chaos.simulation.cluster.qkd.wire import Wire
from qkms_qkd.kme.link.channel import ChannelError
from qkms_qkd.kme.messages.link import Offer
from qkms_qkd.kme.messages.relay import Transfer
from qkms_qkd.serving.messages import Response


class PeerTransport:
    """From `origin` to the KME `peer` among `sites`. Satisfies `channel.Transport`."""

    def __init__(self, wire: Wire, key_log: KeyLog, sites: Mapping[str, Site], origin: Site, peer: str) -> None:
        self._wire = wire
        self._key_log = key_log
        self._sites = sites
        self._origin = origin
        self._peer = peer

    async def post(self, operation: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Returns the HTTP status and the body of the response. Raises ChannelError."""
        target = self._sites[self._peer]
        if operation == "offer":
            self._key_log.record_offer(msgspec.json.decode(body, type=Offer))
        elif operation == "carry":
            self._key_log.record_transfer(msgspec.json.decode(body, type=Transfer))

        async def handle() -> Response:
            return await target.kme.link_api.handle(target.kme.links[self._origin.name], operation, body)

        try:
            async with asyncio.timeout(timeout_s):
                response = await self._wire.exchange(self._origin, target, operation, handle)
        except (TimeoutError, ConnectionError) as error:
            reason = str(error) or type(error).__name__
            raise ChannelError(f"{operation}: {reason}", isinstance(error, ConnectionRefusedError)) from error
        return response.status, response.body
