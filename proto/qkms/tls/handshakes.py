"""Closes the connection of an httpx request that is cancelled during its TLS handshake, as by `asyncio.timeout`.

httpcore 1.0 closes it only after an error, and leaves it to the garbage collector otherwise. A server that accepts
connections and then hangs would cost a descriptor for each request.
"""

from collections.abc import Callable, Mapping
from typing import Any


def guard_handshake(on_connected: Callable[[], object] = lambda: None) -> dict[str, Any]:
    """Returns the `extensions` for one request. `on_connected` is called just before that request is sent."""
    connection: Any = None

    async def trace(event: str, details: Mapping[str, Any]) -> None:
        nonlocal connection
        if event.endswith(".connect_tcp.complete"):
            connection = details["return_value"]
        elif event.endswith(".start_tls.failed") and connection is not None:
            await connection.aclose()
        elif event.endswith(".send_request_headers.started"):
            on_connected()

    return {"trace": trace}
