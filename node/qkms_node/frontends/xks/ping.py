"""The health check of a load balancer: `GET /ping` needs no credential, is not audited, and gives no reason."""

from collections.abc import Callable

from qkms_node.api.caller import Caller
from qkms_node.errors import QkmsError
from qkms_node.frontends.http import HttpError, Request, Response

PING_PATH = "/ping"


class Ping:
    """See http.Frontend."""

    max_body = 0

    def __init__(self, is_serving: Callable[[], bool]) -> None:
        self._is_serving = is_serving

    async def authenticate(self, request: Request) -> Caller:
        """There are no credentials."""
        return request.caller

    async def serve(self, caller: Caller, request: Request) -> Response:
        """Responds with 200 while this node can serve keys, and otherwise with 503."""
        if request.path != PING_PATH:
            return Response(404)
        if request.method not in ("GET", "HEAD"):
            return Response(405, headers={"Allow": "GET, HEAD"})
        status, text = (200, b"ok\n") if self._is_serving() else (503, b"unavailable\n")
        return Response(status, text, content_type="text/plain")

    async def refuse(self, caller: Caller, request: Request, error: QkmsError) -> Response:
        """Responds with a status alone."""
        return Response(error.status if isinstance(error, HttpError) else 503)
