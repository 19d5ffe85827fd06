"""Reads KMIP messages from a connection, and writes the responses."""

import time

import structlog

from qkms_node.api.limiter import Budget
from qkms_node.api.turns import Turns, choose_account
from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip.api import KmipApi
from qkms_node.frontends.request_response import UNAUTHENTICATED_BYTES, RequestResponseProtocol

log = structlog.get_logger(__name__)

HEAD_BYTES = 8
MAX_BYTES = 1 << 20


class KmipConnection(RequestResponseProtocol):
    """One connection carries any number of messages, one after the other."""

    def __init__(self, api: KmipApi, budget: Budget, turns: Turns | None = None) -> None:
        super().__init__(budget, turns)
        self._api = api

    async def exchange(self) -> bool:
        """Answers one message. A caller without a valid certificate gets one response, if its message is small."""
        caller = self.caller
        size = int.from_bytes((await self.peek(HEAD_BYTES))[4:], "big")
        authenticated = bool(caller.principal) and time.time() < caller.expires_s
        if not authenticated:
            log.info("integration.stranger", protocol="kmip", reason=caller.problem or "the certificate expired")
        if size > (MAX_BYTES if authenticated else UNAUTHENTICATED_BYTES):
            return False
        try:
            message = await self.read(HEAD_BYTES + size)
        except QkmsError as error:
            self.transport.write(await self._api.refuse(caller, error))
        else:
            await self.turns.run(choose_account(caller.principal, size), self._answer(message))
            return authenticated
        await self.skip_to(HEAD_BYTES + size)
        return authenticated

    async def _answer(self, message: bytes) -> None:
        self.transport.write(await self._api.respond(self.caller, message))
