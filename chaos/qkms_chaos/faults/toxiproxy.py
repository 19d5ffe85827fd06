"""A network with faults, made of Toxiproxy proxies: one in front of each listener for each caller.

A proxy carries both directions of the connections from one member to another. Nodes dial each other and send on
the connections they dialed, so an ordered pair of nodes is the upstream of one proxy and the downstream of the
other. The requests and answers of clients and KMEs are the two streams of one proxy.

Toxiproxy drops no packets: a cut swallows the data, and healing closes the affected connections. Faults
apply to ordered pairs of members, including `clients`.
"""

import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from types import TracebackType
from typing import Any

from toxiproxy import Proxy

from qkms_chaos.faults.network import CLIENTS, Pair, pairs_of
from qkms_chaos.faults.toxiproxy_server import ToxiproxyServer
from qkms_dev.cluster.config import crypto_address
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import HOST, Loopback
from qkms_dev.cluster.ports import free_ports

UPSTREAM = "upstream"
DOWNSTREAM = "downstream"
CRYPTO_HOST = "127.0.0.2"
"""Where the crypto ports listen. A client dials the port that its node names, but at HOST, where the proxy is."""


class ToxiproxyNetwork(Loopback):
    """See FaultyNetwork. `server`: a running one that several networks share; by default it starts its own."""

    kind = "toxiproxy"
    refuses = ()

    def __init__(self, layout: Layout, server: ToxiproxyServer | None = None) -> None:
        super().__init__(layout)
        self._server = server
        self._layout = layout
        self._pairs = pairs_of(layout)
        self._ports = dict(zip(self._pairs, free_ports(len(self._pairs)), strict=True))
        self._proxies: dict[Pair, list[Proxy]] = {}
        self._toxics: dict[tuple[Proxy, str], str] = {}
        self._ending = ExitStack()

    # Addresses.

    def raft(self, caller: str, target: str) -> str:
        """See Network."""
        return self._before(caller, target)

    def rpc(self, target: str) -> str:
        """See Network."""
        return self._before(CLIENTS, target)

    def crypto_host(self, node: str) -> str:
        """See Network. Only Linux has a second loopback address by default."""
        return CRYPTO_HOST if sys.platform == "linux" else ""

    def etsi014(self, caller: str, kme: str) -> str:
        """See Network."""
        return self._before(caller, kme)

    def kme_link(self, caller: str, target: str) -> str:
        """See Network."""
        return self._before(caller, target)

    def _before(self, caller: str, target: str) -> str:
        return f"{HOST}:{self._ports[caller, target]}"

    def __enter__(self) -> ToxiproxyNetwork:
        server = self._server or self._ending.enter_context(ToxiproxyServer(self._layout.log("toxiproxy")))
        direct = Loopback(self._layout)
        for caller, target in self._pairs:
            listener = self._listener(direct, caller, target)
            name = f"{caller}-to-{target}-{self._ports[caller, target]}"
            self._proxies[caller, target] = [server.create(name, self._before(caller, target), listener)]
            if caller == CLIENTS and (crypto := crypto_address(self._layout, self, target)):
                before = crypto.replace(CRYPTO_HOST, HOST)
                self._proxies[caller, target].append(server.create(f"{name}-crypto", before, crypto))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ending.close()

    def _listener(self, direct: Loopback, caller: str, target: str) -> str:
        if caller == CLIENTS:
            return direct.rpc(target)
        if target in self._layout.node_ports:
            return direct.raft(caller, target)
        from_kme = caller in self._layout.kme_ports
        return direct.kme_link(caller, target) if from_kme else direct.etsi014(caller, target)

    # Faults.

    def cut(self, pairs: Iterable[Pair]) -> None:
        """See FaultyNetwork."""
        self._put(pairs, "timeout", {"timeout": 0})

    def slow(self, pairs: Iterable[Pair], delay_ms: int, jitter_ms: int = 0) -> None:
        """See FaultyNetwork."""
        self._put(pairs, "latency", {"latency": delay_ms, "jitter": jitter_ms})

    def limit(self, pairs: Iterable[Pair], kib_per_s: int) -> None:
        """See FaultyNetwork."""
        self._put(pairs, "bandwidth", {"rate": kib_per_s})

    def reset(self, pairs: Iterable[Pair]) -> None:
        """See FaultyNetwork."""

        def reset(proxy: Proxy, stream: str) -> None:
            proxy.add_toxic(name=f"reset-{stream}", type="reset_peer", stream=stream, attributes={"timeout": 0})
            proxy.destroy_toxic(f"reset-{stream}")

        self._each(pairs, reset)

    def heal(self) -> None:
        """See FaultyNetwork."""
        for (proxy, stream), name in list(self._toxics.items()):
            proxy.destroy_toxic(name)
            del self._toxics[proxy, stream]

    def _put(self, pairs: Iterable[Pair], kind: str, attributes: dict[str, Any]) -> None:
        def put(proxy: Proxy, stream: str) -> None:
            before = self._toxics.pop((proxy, stream), None)
            if before is not None:
                proxy.destroy_toxic(before)
            name = f"{kind}-{stream}"
            proxy.add_toxic(name=name, type=kind, stream=stream, attributes=attributes)
            self._toxics[proxy, stream] = name

        self._each(pairs, put)

    def _each(self, pairs: Iterable[Pair], do: Callable[[Proxy, str], None]) -> None:
        """Applies `do` to every stream that carries traffic from the first of a pair to the second."""
        for sender, receiver in pairs:
            for pair, stream in (((sender, receiver), UPSTREAM), ((receiver, sender), DOWNSTREAM)):
                for proxy in self._proxies.get(pair, ()):
                    do(proxy, stream)
