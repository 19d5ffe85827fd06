"""Transport to a peer KME: mutual TLS, pinned to the peer's identity, bounded in time and size."""

import ssl

import aiohttp

from qkms_qkd.kme.link.channel import MAX_MESSAGE_BYTES, ChannelError


class HttpsTransport:
    """Posts requests to the peer at `address` (host:port). Satisfies `channel.Transport`."""

    def __init__(self, address: str, context: ssl.SSLContext) -> None:
        self._base = f"https://{address}/link/v1"
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context), trust_env=False)

    async def post(self, operation: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Returns the HTTP status and the body of the response. Raises ChannelError."""
        try:
            async with self._session.post(
                f"{self._base}/{operation}",
                data=body,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=timeout_s),
            ) as response:
                received = await response.content.read(MAX_MESSAGE_BYTES)
                while chunk := await response.content.read(MAX_MESSAGE_BYTES):
                    received += chunk
                    if len(received) > MAX_MESSAGE_BYTES:
                        raise ChannelError(f"{operation}: the response is too long", definite=False)
        except aiohttp.ClientConnectorError as error:
            raise ChannelError(f"{operation}: {error}", definite=True) from error
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            reason = str(error) or type(error).__name__
            raise ChannelError(f"{operation}: {reason}", definite=False) from error
        return response.status, received

    async def close(self) -> None:
        """Closes the connections."""
        await self._session.close()
