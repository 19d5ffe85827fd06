"""Two meshes whose traffic is under keys from an in-memory QKD link."""

from collections.abc import Callable
from typing import Any

from consensus_rigs.meshes import Recorder, run
from qkms_dev.cluster.waits import patient
from qkms_node.consensus.model.messages import Message, Probe
from qkms_node.consensus.model.settings import Limits, LinkEncryption, Timing
from qkms_node.consensus.net.mesh import Mesh
from qkms_node.consensus.net.peer_keys import NOT_YET, PeerKey
from qkms_node.keys.secret import QkdSecret

TIMING = Timing(handshake_s=patient(2), reconnect_max_s=0.2, idle_s=patient(2))
ENCRYPTION = LinkEncryption(retry_min_s=0.05, retry_max_s=0.1)


class Quantum:
    """The QKD links between all members: the named peer can collect each drawn key once."""

    def __init__(self) -> None:
        self.problem = ""
        self.lies = False
        self.late = 0
        """The number of collections that come too early."""
        self.can_wait: list[bool] = []
        self.drawn: list[str] = []
        self.stored: dict[tuple[str, str, str], bytes] = {}

    def at(self, me: str) -> Ends:
        return Ends(self, me)


class Ends:
    """PeerKeys of one member; answers immediately, on the engine's thread."""

    def __init__(self, quantum: Quantum, me: str) -> None:
        self._quantum = quantum
        self._me = me

    def draw(self, peer: str, done: Callable[[PeerKey | str], None], can_wait: bool) -> None:
        self._quantum.can_wait.append(can_wait)
        if self._quantum.problem:
            done(self._quantum.problem)
            return
        key_id = f"key-{len(self._quantum.drawn)}"
        self._quantum.drawn.append(f"{self._me}>{peer}")
        secret = key_id.encode().ljust(32)
        self._quantum.stored[self._me, peer, key_id] = secret
        done(PeerKey(key_id, QkdSecret(secret)))

    def collect(self, peer: str, key_id: str, done: Callable[[QkdSecret | str], None]) -> None:
        if self._quantum.late:
            self._quantum.late -= 1
            done(f"{NOT_YET}no such key")
            return
        found = self._quantum.stored.pop((peer, self._me, key_id), None)
        if found and self._quantum.lies:
            found = bytes([found[0] ^ 1]) + found[1:]
        done(QkdSecret(found) if found else "no such key")


class KeyedMesh(Recorder):
    """A mesh and its reports."""

    def __init__(
        self, me: str, world: MeshPair, keys: Ends | None, encryption: LinkEncryption, limits: Limits | None
    ) -> None:
        self.reports: list[tuple[str, dict[str, Any]]] = []
        tls = world.authority.node(me)
        super().__init__(
            Mesh(
                me,
                "dev",
                tls,
                TIMING,
                limits or Limits(),
                lambda event, **f: self.reports.append((event, f)),
                keys=keys,
                encryption=encryption,
            )
        )
        self.mesh.admit(world.members)
        self.mesh.bind(world.members[me])

    def reported(self, event: str) -> list[dict[str, Any]]:
        return [fields for name, fields in self.reports if name == event]


class MeshPair:
    """Two members and the links between them."""

    def __init__(self, authority: Any, members: dict[str, str]) -> None:
        self.authority = authority
        self.members = dict(list(members.items())[:2])
        self.quantum = Quantum()
        self.nodes: dict[str, KeyedMesh] = {}

    def start(
        self, me: str, *, keys: bool = True, encryption: LinkEncryption = ENCRYPTION, limits: Limits | None = None
    ) -> KeyedMesh:
        if me in self.nodes:
            self.nodes[me].mesh.close()
        self.nodes[me] = KeyedMesh(me, self, self.quantum.at(me) if keys else None, encryption, limits)
        return self.nodes[me]

    def run(self, until: Callable[[], object]) -> None:
        run(list(self.nodes.values()), until)

    def up(self) -> bool:
        return all(node.up for node in self.nodes.values())

    def encrypted(self) -> bool:
        return self.up() and all(node.mesh.encrypted_peers for node in self.nodes.values())

    def cut(self) -> None:
        """Closes every connection; the members keep running."""
        one = self.nodes["node-1"]
        one.mesh.admit({})
        self.run(lambda: not self.nodes["node-2"].up)
        one.mesh.admit(self.members)


def deliver(world: MeshPair, sender: str, receiver: str, number: int) -> None:
    """Checks that a burst arrives complete and in order."""
    sent: list[Message] = [Probe(number, seq) for seq in range(200)]
    world.nodes[receiver].messages.clear()
    world.nodes[sender].mesh.send(receiver, sent)
    world.run(lambda: len(world.nodes[receiver].messages) == len(sent))
    assert [m for _, m in world.nodes[receiver].messages] == sent
