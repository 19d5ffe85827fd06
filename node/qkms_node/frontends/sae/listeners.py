"""The listeners of [northbound]: HTTPS with mutual TLS, one for each configured protocol.

They use the node's own certificate, and reload it when its files change.
"""

from collections.abc import Callable

import structlog
from aiohttp import web

from qkms.addresses import split_address
from qkms_node.access.call_log import CallLog
from qkms_node.config import Config
from qkms_node.config_quantum import NorthboundSection
from qkms_node.config_tls import ListenerSection
from qkms_node.frontends.sae.middleware import CallMiddleware
from qkms_node.frontends.sae.supply import ClusterSupply
from qkms_node.renewed_context import RenewedContext
from qkms_node.telemetry.metrics import Metrics
from qkms_node.telemetry.traces import Spans
from qkms_qkd.serving.sae_api import SaeApi
from qkms_qkd.serving.skip_api import SkipApi
from qkms_qkd.serving.web import listen, plain_errors

log = structlog.get_logger(__name__)

MAX_REQUEST_BYTES = 64 << 10


class Northbound:
    """The northbound listeners. They listen from `start` to `stop`."""

    def __init__(
        self,
        config: Config,
        section: NorthboundSection,
        supply: ClusterSupply,
        calls: CallLog,
        metrics: Metrics,
        spans: Spans,
        now_ms: Callable[[], int],
    ) -> None:
        self._tls = config.tls
        self._drain_s = config.rpc.drain_ms / 1000
        apis: dict[str, tuple[ListenerSection | None, SaeApi | SkipApi]] = {
            "etsi014": (section.etsi014, SaeApi(supply)),
            "skip": (section.skip, SkipApi(supply)),
        }
        self._applications: list[tuple[str, str, web.Application]] = []
        for protocol, (listener, api) in apis.items():
            if listener is None:
                continue
            middleware = CallMiddleware(
                protocol, calls, metrics, spans, now_ms, config.limits.max_concurrent_calls
            )
            application = web.Application(
                middlewares=[middleware.serve, plain_errors], client_max_size=MAX_REQUEST_BYTES
            )
            api.add_routes(application.router)
            self._applications.append((protocol, listener.listen, application))
        self._runners: list[web.AppRunner] = []

    async def start(self) -> None:
        """Returns when every listener accepts requests. Raises OSError, TlsFilesError."""
        for protocol, address, application in self._applications:
            host, port = split_address(address)
            context = RenewedContext(self._tls)
            try:
                runner = await listen(application, host, port, context, self._drain_s)
            except OSError as error:
                raise OSError(
                    f"northbound.{protocol}.listen: {address} cannot be bound: {error.strerror or error}"
                ) from error
            self._runners.append(runner)
            log.info("northbound.ready", protocol=protocol, listen=address)

    async def stop(self) -> None:
        """Gives requests in progress rpc.drain_ms to finish."""
        while self._runners:
            await self._runners.pop().cleanup()
