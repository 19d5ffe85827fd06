"""Starts and polls meshes over real TLS on loopback, and records their events."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from qkms_dev.cluster.waits import patient
from qkms_node.consensus.model.messages import Message
from qkms_node.consensus.model.settings import Limits, Timing, Tls
from qkms_node.consensus.net.mesh import Mesh

TIMING = Timing(handshake_s=patient(1), reconnect_max_s=0.2, idle_s=patient(2))


class Recorder:
    """Records the events that a mesh reports to its owner."""

    def __init__(self, mesh: Mesh) -> None:
        self.mesh = mesh
        self.up: set[str] = set()
        self.unknown: set[str] = set()
        self.losses = 0
        self.claim = None
        self.visits = []
        self.heard = []
        self.messages: list[tuple[str, Message]] = []
        mesh.attach(self)

    def on_connected(self, peer: str) -> None:
        self.up.add(peer)

    def on_unknown(self, peer: str) -> None:
        self.unknown.add(peer)

    def on_visit(self, visit):
        self.visits.append(visit)
        return self.claim

    def on_claim(self, peer, claim):
        self.heard.append((peer, claim))

    def on_disconnected(self, peer: str) -> None:
        self.up.discard(peer)
        self.losses += 1

    def on_message(self, peer: str, message: Message) -> None:
        self.messages.append((peer, message))


Reports = list[tuple[str, dict[str, Any]]]


def start(
    members: dict[str, str], me: str, tls: Tls, cluster: str = "dev", limits: Limits | None = None
) -> tuple[Recorder, Reports]:
    reports: Reports = []
    mesh = Mesh(me, cluster, tls, TIMING, limits or Limits(), lambda event, **f: reports.append((event, f)))
    mesh.admit(members)
    mesh.bind(members[me])
    return Recorder(mesh), reports


def run(nodes: list[Recorder], until: Callable[[], object]) -> None:
    """Polls all nodes in turn until the condition holds."""
    while not until():
        for node in nodes:
            node.mesh.poll(0.005)


@contextmanager
def closing(*nodes: Recorder) -> Iterator[None]:
    try:
        yield
    finally:
        for node in nodes:
            node.mesh.close()
