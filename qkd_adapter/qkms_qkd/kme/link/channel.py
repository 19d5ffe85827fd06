"""Client for the channel to a peer KME: mutual TLS, pinned to the peer's identity, bounded in time and size.

Every failure is a ChannelError. If it is `definite`, the peer did not act on the message. Otherwise (a timeout, a
broken connection) it may have done so, and the caller must allow for both.
"""

import ssl
from typing import TypeVar

import aiohttp
import msgspec

from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.messages.link import (
    Assign,
    AssignResponse,
    Discard,
    Hello,
    HelloResponse,
    LinkReport,
    Offer,
)
from qkms_qkd.kme.messages.relay import Claim, Probe, RouteState, Transfer, TransferResponse
from qkms_qkd.serving.parsing import MalformedBody, decode_body

MAX_MESSAGE_BYTES = 8 << 20
HELLO_REQUIRED = 409
_TIMEOUT_S = 3.0
_Response = TypeVar("_Response", bound=msgspec.Struct)


class ChannelError(Exception):
    """The peer KME could not be asked, or refused."""

    def __init__(self, reason: str, definite: bool) -> None:
        super().__init__(reason)
        self.definite = definite


class UnsupportedError(ChannelError):
    """The peer runs an earlier release, which lacks this operation."""


class HelloRequiredError(Exception):
    """The peer has restarted since the last hello."""


class EmptyResponse(msgspec.Struct, frozen=True):
    """An empty response."""


class Channel:
    """Sends requests to one peer."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        self._base = f"https://{address}/link/v1"
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context),
            trust_env=False,
        )

    async def hello(self, message: Hello) -> HelloResponse:
        """Exchanges the ids of the keys that each end holds. Raises ChannelError."""
        return await self._request("hello", message, HelloResponse)

    async def offer(self, message: Offer) -> None:
        """Hands over finished keys. Raises ChannelError, HelloRequiredError."""
        await self._request("offer", message, EmptyResponse)

    async def assign(self, message: Assign) -> AssignResponse:
        """Asks the peer to hold drawn keys for their slave. Raises ChannelError."""
        return await self._request("assign", message, AssignResponse)

    async def discard(self, key_ids: list[str]) -> None:
        """Asks the peer to forget keys. Raises ChannelError."""
        await self._request("discard", Discard(key_ids), EmptyResponse)

    async def claim(self, message: Claim, within_s: float) -> AssignResponse:
        """Claims pads. Raises ChannelError, which is an UnsupportedError for a peer of release 0.1.0."""
        return await self._request("claim", message, AssignResponse, within_s)

    async def transfer(self, message: Transfer) -> TransferResponse:
        """Forwards shares of relayed keys. Raises ChannelError."""
        return await self._request("carry", message, TransferResponse, message.within_s)

    async def probe(self, message: Probe) -> RouteState:
        """Asks for the state of the rest of a route. Raises ChannelError."""
        return await self._request("probe", message, RouteState, message.within_s)

    async def set_faults(self, faults: Faults) -> LinkReport:
        """Sets the faults at the end that runs the link. Raises ChannelError."""
        return await self._request("faults", faults, LinkReport)

    async def close(self) -> None:
        """Closes the connections."""
        await self._session.close()

    async def _request(
        self, operation: str, message: msgspec.Struct, struct: type[_Response], within_s: float | None = None
    ) -> _Response:
        try:
            async with self._session.post(
                f"{self._base}/{operation}",
                data=msgspec.json.encode(message),
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=within_s or _TIMEOUT_S),
            ) as response:
                body = await response.content.read(MAX_MESSAGE_BYTES)
                while chunk := await response.content.read(MAX_MESSAGE_BYTES):
                    body += chunk
                    if len(body) > MAX_MESSAGE_BYTES:
                        raise ChannelError(f"{operation}: the response is too long", definite=False)
        except aiohttp.ClientConnectorError as error:
            raise ChannelError(f"{operation}: {error}", definite=True) from error
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise ChannelError(f"{operation}: {reason}", definite=False) from error
        if response.status == HELLO_REQUIRED:
            raise HelloRequiredError
        if response.status != 200:
            kind = UnsupportedError if response.status == 404 else ChannelError
            raise kind(f"{operation}: returned HTTP {response.status}", definite=response.status < 500)
        try:
            return decode_body(body, struct)
        except MalformedBody as error:
            raise ChannelError(f"{operation}: unreadable response (it {error})", definite=False) from None
