"""Replaces the HTTPS clients with which a node's links reach its KME and its gauges."""

import asyncio
from collections.abc import Mapping
from urllib.parse import urlsplit

from qkms_chaos.simulation.cluster.qkd.frontend import Frontend
from qkms_chaos.simulation.cluster.qkd.site import Site
from qkms_qkd.errors import LinkError, NoResponseError
from qkms_qkd.http.responses import HttpResponse
from qkms_qkd.telemetry.documents import TelemetryError
from qkms_qkd.telemetry.endpoint import Endpoint


class NodeClient:
    """Behaves like `KmeHttpClient`, whose arguments follow `frontend` and `sites`; ignores those about TLS."""

    def __init__(
        self,
        frontend: Frontend,
        sites: Mapping[str, Site],
        kme_id: str,
        base: str,
        _files: object,
        timeout_s: float,
        _kme_identity: object,
        **_options: object,
    ) -> None:
        url = urlsplit(base)
        self.kme_id = kme_id
        self._frontend = frontend
        kme, _, node = url.netloc.partition(".")
        # A URL that names no caller is that of one server, which answers as each caller's KME.
        self._kme = kme if node else kme_id
        self._sites = sites
        self._node = node or sites[kme_id].nodes[0]
        self._base = url.path.rstrip("/")
        self._timeout_s = timeout_s
        self._closed = False

    async def request(
        self,
        method: str,
        operation: str,
        *,
        path: str = "",
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> HttpResponse:
        """Sends one request and returns the response, whatever its status. Raises LinkError."""
        if self._closed:
            raise LinkError(self.kme_id, "KME_UNREACHABLE", f"{operation} was cancelled: the link is closed")
        if (site := self._sites.get(self._kme)) is None:
            raise LinkError(self.kme_id, "KME_UNREACHABLE", f"{operation} failed: the KME has not started")
        try:
            async with asyncio.timeout(self._timeout_s):
                response = await self._frontend.send(
                    self._node,
                    site,
                    method,
                    f"{self._base}/{path or operation}",
                    [*(query or {}).items()],
                    body or b"",
                )
        except TimeoutError:
            raise NoResponseError(
                self.kme_id, f"no response to {operation} within {self._timeout_s:g} s"
            ) from None
        except ConnectionError as error:
            raise LinkError(self.kme_id, "KME_UNREACHABLE", f"{operation} failed: {error}") from error
        content_type = response.headers.get("Content-Type", "application/json" if response.body else "")
        return HttpResponse(response.status, content_type, response.body, site.certificate)

    async def close(self) -> None:
        """Refuses further requests."""
        self._closed = True


class GaugeClient:
    """Behaves like `EndpointClient`, whose arguments follow `frontend` and `sites`."""

    def __init__(
        self, frontend: Frontend, sites: Mapping[str, Site], endpoint: Endpoint, _format: str, timeout_s: float
    ) -> None:
        base, _, self._peer = endpoint.url.rpartition("/")
        self._client = NodeClient(frontend, sites, "gauge", base, None, timeout_s, None)
        self.close = self._client.close

    async def fetch(self) -> bytes:
        """Returns the gauge's document. Raises TelemetryError."""
        try:
            response = await self._client.request("GET", "gauge", path=self._peer)
        except LinkError as error:
            raise TelemetryError(error.message) from None
        if response.status != 200:
            raise TelemetryError(f"returned HTTP {response.status}")
        return response.body
