"""Checks that a sealed node holds no secret, and stays sealed until somebody asks it to unseal."""

import gc
from collections import Counter
from weakref import ref

from qkms.crypto.hkdf import Octets
from qkms_chaos.simulation.cluster.cluster import POLL_S, Cluster
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.rpc.call import ServerCall
from qkms_chaos.simulation.cluster.runtime.process import CURRENT, Process
from qkms_node.keys.secret import Secret
from qkms_node.service.root_epochs.node_seal import NodeSeal

SETTLED_S = 1.0
"""Work in a thread cannot be interrupted: it wipes its secrets when it ends."""


class Sealing:
    """Checks the invariant `sealed-holds-nothing`, by following every secret that a node creates."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._buffers: dict[Process | None, list[tuple[str, ref[bytearray]]]] = {}
        self._unsealing: Counter[Process] = Counter()  # calls in progress
        self._sealed: dict[Host, tuple[int, float]] = {}  # the number of its disk, and since when
        create = Secret.__init__
        seal = NodeSeal.seal

        def watch(secret: Secret, data: Octets) -> None:
            create(secret, data)
            self._buffers.setdefault(CURRENT.get(), []).append((type(secret).__name__, ref(secret._buffer)))

        async def watch_seal(node: NodeSeal, principal: str, even_if_last: bool) -> bool:
            changed = await seal(node, principal, even_if_last)
            self._note_seal()
            return changed

        cluster.runtime.patch(NodeSeal, "seal", watch_seal)
        cluster.runtime.patch(Secret, "__init__", watch)
        cluster.transport.observers.append(self)
        self._poll()

    def call_began(self, node: str, call: ServerCall) -> None:
        if call.method.endswith("/Unseal"):
            self._unsealing[self._cluster.runtime.current] += 1
            self._sealed.pop(self._cluster.hosts[node], None)

    def call_ended(self, node: str, call: ServerCall) -> None:
        if call.method.endswith("/Unseal"):
            self._unsealing[self._cluster.runtime.current] -= 1

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        """Does nothing: a seal counts from the end of its use case, before its audit record is written."""

    def _note_seal(self) -> None:
        runtime = self._cluster.runtime
        host = self._cluster.hosts[runtime.current.name]
        if self._unsealing[runtime.current]:
            runtime.reach("a seal overlaps an unseal")
        elif self._sealed.get(host, (-1, 0))[0] != host.disk_number:
            self._sealed[host] = host.disk_number, runtime.now

    def _poll(self) -> None:
        runtime = self._cluster.runtime
        for host, (disk_number, since) in self._sealed.items():
            if host.node is None or host.disk_number != disk_number:
                continue
            if not host.is_sealed:
                runtime.breach("sealed-holds-nothing", f"{host.name} was sealed at {since:.3f} s, and is open")
            elif runtime.now > since + SETTLED_S and self._list_secrets(host):
                gc.collect()  # a real process does that by itself
                if held := self._list_secrets(host):
                    runtime.breach("sealed-holds-nothing", f"{host.name} is sealed, and holds: {', '.join(held)}")
        runtime.agenda.after(POLL_S, self._poll)

    def _list_secrets(self, host: Host) -> list[str]:
        known = self._buffers.get(host.process, [])
        known[:] = [(kind, buffer) for kind, buffer in known if any(buffer() or b"")]
        return sorted({kind for kind, _ in known})
