"""Creates, starts and stops the listeners that `frontends.listener` serves, which share a limit of connections."""

import asyncio
from collections.abc import Callable

import structlog

from qkms_node.config import Config
from qkms_node.config_listeners import list_own_listeners
from qkms_node.descriptors import shared_connections
from qkms_node.frontends.connection import Connection, Served
from qkms_node.frontends.connection_limit import ConnectionLimit
from qkms_node.frontends.listener import Listener
from qkms_node.telemetry.connections import ConnectionMetrics
from qkms_node.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)


class OwnListeners:
    """The listeners by name, as in `Caller.listener`."""

    def __init__(self, config: Config, metrics: Metrics) -> None:
        self._settings = list_own_listeners(config)
        self._metrics = ConnectionMetrics(metrics.registry)
        self._limit: ConnectionLimit[Connection] = ConnectionLimit(shared_connections())
        self.by_name: dict[str, Listener] = {}

    def add(self, name: str, protocol: Callable[[], Served]) -> None:
        """Serves `protocol` at the listener `name`, if that is configured. Raises TlsFilesError."""
        if name in self._settings:
            self.by_name[name] = Listener(self._settings[name], protocol, self._limit, self._metrics)

    async def start(self) -> None:
        """Returns when every listener accepts connections. Raises OSError."""
        for name, listener in self.by_name.items():
            await listener.start()
            address = listener.settings.address
            if name == "crypto":
                log.info("crypto.ready", listen=address)
            else:
                log.info("integration.ready", protocol=name, listen=address)

    async def stop(self, drain_s: float) -> None:
        """Gives requests in progress `drain_s` to finish."""
        await asyncio.gather(*(listener.stop(drain_s) for listener in self.by_name.values()))
