"""Reads KMIP messages from a connection, and writes the responses."""

import time
from collections.abc import Awaitable, Callable

import structlog

from qkms_node.api.caller import Caller
from qkms_node.frontends.conversation import UNAUTHENTICATED_BYTES, Conversation

log = structlog.get_logger(__name__)

HEAD_BYTES, MAX_BYTES = 8, 1 << 20

Answer = Callable[[Caller, bytes], Awaitable[bytes]]


class KmipConnection(Conversation):
    """One connection carries any number of messages, one after the other."""

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self._answer = answer

    async def exchange(self) -> bool:
        """Answers one message. A caller without a valid certificate gets one response, if its message is small."""
        caller = self.caller
        head = await self.read(HEAD_BYTES)
        size = int.from_bytes(head[4:], "big")
        authenticated = bool(caller.principal) and time.time() < caller.expires_s
        if not authenticated:
            log.info("integration.stranger", protocol="kmip", reason=caller.problem or "the certificate expired")
        if size > (MAX_BYTES if authenticated else UNAUTHENTICATED_BYTES):
            return False
        self.transport.write(await self._answer(caller, head + await self.read(size)))
        return authenticated
