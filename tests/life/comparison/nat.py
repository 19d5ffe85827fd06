"""A network in which clients reach the nodes through a balancer and a NAT, which can forget its connections.

The balancer still acknowledges what a client sends on a forgotten connection. That is the harder case: without
acknowledgements, the client's kernel would end the connection after five seconds, whatever the SDK does.
"""

import socket
from contextlib import ExitStack, suppress
from threading import Thread

from qkms_chaos.faults.toxiproxy import CRYPTO_HOST
from qkms_dev.cluster.network import HOST, Loopback
from qkms_dev.cluster.ports import free_ports

CHUNK_BYTES = 65_536


class Nat(Loopback):
    """Relays the connections to `rpc.listen` and to the crypto ports. `accepted` counts them."""

    def __init__(self, layout):
        super().__init__(layout)
        self._ports = dict(zip(layout.nodes, free_ports(len(layout.nodes)), strict=True))
        self._listeners = ExitStack()
        self._sockets = set()
        self._forgotten = set()
        self.accepted = 0
        for node, port in self._ports.items():
            ports = layout.node_ports[node]
            self._listen(port, (HOST, ports.rpc))
            self._listen(ports.crypto, (CRYPTO_HOST, ports.crypto))

    def rpc(self, target):
        return f"{HOST}:{self._ports[target]}"

    def crypto_host(self, node):
        return CRYPTO_HOST

    def forget(self):
        """Drops all later data of the present connections, without a reset. New connections work."""
        self._forgotten |= self._sockets

    def close_forgotten(self):
        """Lets both ends of the forgotten connections know."""
        while self._forgotten:
            _shut_down(self._forgotten.pop())

    def close(self):
        self.close_forgotten()
        self._listeners.close()

    def _listen(self, port, target):
        listener = self._listeners.enter_context(socket.create_server((HOST, port)))
        self._listeners.callback(_shut_down, listener)

        def accept():
            with suppress(OSError):
                while True:
                    Thread(target=self._relay, args=(listener.accept()[0], target), daemon=True).start()

        Thread(target=accept, daemon=True).start()

    def _relay(self, client, target):
        self.accepted += 1
        with suppress(OSError), client, socket.create_connection(target) as node:
            self._sockets |= {client, node}
            responses = Thread(target=self._carry, args=(node, client), daemon=True)
            responses.start()
            self._carry(client, node)
            responses.join()
            self._sockets -= {client, node}

    def _carry(self, source, sink):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(CHUNK_BYTES):
                if sink not in self._forgotten:
                    sink.sendall(data)
        if sink not in self._forgotten:
            _shut_down(sink)


def _shut_down(each):
    with suppress(OSError):
        each.shutdown(socket.SHUT_RDWR)
