"""A KME with wrong answers causes a clear error that names it, and seeds no root epoch.

Other links are not affected. A proxy process in front of each real KME alters the answers on request.
"""

import ssl
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import partial

import httpx
import pytest
import tomli_w

import faulty_kme
import unhurried
from qkms.pki.development import Identity
from qkms_client import Client, Profile
from qkms_client.types import Grade, LinkState, NodeStatus, Role
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import HOST, Loopback
from qkms_dev.cluster.observe import describe_root
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 20.0
KEY = "orders"
SETTINGS: dict[str, dict[str, object]] = {
    # The timeout for a silent KME is long enough for one that is only busy.
    "node": {
        "raft": unhurried.RAFT,
        "qkd": {**unhurried.QKD, "timeout_ms": 8_000},
        "root": {"retry_ms": 200},
    }
}


class Detour(Loopback):
    """Nodes reach each KME through a proxy."""

    def __init__(self, layout: Layout) -> None:
        super().__init__(layout)
        self._ports = dict(zip((s.kme for s in layout.sites), free_ports(len(layout.sites)), strict=True))

    def etsi014(self, caller: str, kme: str) -> str:
        return f"{HOST}:{self._ports[kme]}"


class FaultyKmes:
    """A cluster whose KMEs become faulty on request."""

    def __init__(self, world: World) -> None:
        self.world = world
        operator = world.cluster.operator
        tls = ssl.create_default_context(cafile=str(operator.ca))
        tls.load_cert_chain(operator.certificate, operator.private_key)
        self._http = httpx.Client(verify=tls, timeout=patient(5), trust_env=False)

    def close(self) -> None:
        self._http.close()

    def proxy(self, kme: str) -> Process:
        """The proxy in front of a KME, not started.

        It acts as that KME towards the node, and as the node towards the KME.
        """
        layout, authority = self.world.cluster.layout, self.world.cluster.authority
        site = layout.site(kme)
        node = authority.issue(Identity("node", site.node))
        settings = {
            "listen": self.world.cluster.network.etsi014(site.node, kme),
            "upstream": f"https://{HOST}:{site.etsi014_port}",
            **authority.issue(Identity("kme", kme)).table(),
            "node_certificate": str(node.certificate),
            "node_private_key": str(node.private_key),
        }
        config = layout.home(kme) / "faulty.toml"
        config.write_text(tomli_w.dumps(settings))
        command = [sys.executable, faulty_kme.__file__, "--config", str(config)]
        return Process(f"faulty-{kme}", command, layout.log(f"faulty-{kme}"))

    def tell(self, kme: str, deviation: str) -> None:
        url = f"https://{self.world.cluster.network.etsi014('', kme)}/deviation"
        try:
            self._http.put(url, json={"deviation": deviation}).raise_for_status()
        except httpx.TransportError as error:
            raise NotYet(str(error)) from None


@pytest.fixture(scope="module")
def faulty(make_world: Callable[..., AbstractContextManager[World]]) -> Iterator[FaultyKmes]:
    with make_world(network=Detour, overrides=SETTINGS) as world, ExitStack() as ends:
        faulty = FaultyKmes(world)
        ends.callback(faulty.close)
        for kme in world.cluster.kmes:
            proxy = faulty.proxy(kme)
            proxy.start()
            ends.callback(proxy.terminate)
            proxy.wait_ready(partial(faulty.tell, kme, "none"))
        world.observer.wait_root(1, Grade.QKD_PQC)
        world.payments.create_key(KEY)
        yield faulty


@pytest.fixture
def honest(faulty: FaultyKmes) -> FaultyKmes:
    """Resets every KME to correct answers, and waits until the root has recovered from earlier faults."""
    for kme in faulty.world.cluster.kmes:
        faulty.tell(kme, "none")

    def settled() -> None:
        seen = faulty.world.observer.statuses()
        if any(s.seeding for s in seen.values()):
            raise NotYet("; ".join(f"{n}: {describe_root(s)}" for n, s in seen.items()))

    wait_for("seeding to be over", settled, 60)
    faulty.world.observer.wait_agreement()
    return faulty


def active_epoch(world: World, *nodes: str) -> int:
    """The epoch that is active on these nodes, by default on all."""
    epochs = {s.root.epoch for s in world.observer.wait_root(1, nodes=nodes or None).values() if s.root}
    assert len(epochs) == 1
    return epochs.pop()


def encrypts_on(world: World, node: str) -> bool:
    """True if this node encrypts and decrypts by itself."""
    files = world.cluster.authority.issue(Identity("service", "payments"))
    endpoints = {node: world.cluster.network.rpc(node)}
    profile = Profile(endpoints, files.ca, files.certificate, files.private_key, timeout_s=patient(15))
    with Client(profile) as client:
        return client.decrypt(KEY, client.encrypt(KEY, b"attack at dawn")).plaintext == b"attack at dawn"


def all_up(world: World, node: str) -> None:
    links = world.observer.links(node)
    if {link.state for link in links} != {LinkState.UP}:
        raise NotYet(str(links))


def wait_complaint(world: World, kme: str, node: str, complaint: str = "") -> None:
    """Waits until the node's seeding status names the KME and contains the complaint.

    A busy KME may cause other complaints first.
    """

    def probe() -> None:
        status: NodeStatus | None = world.observer.status(node)
        said = "no answer" if status is None else status.seeding
        if kme not in said or complaint.lower() not in said.lower():
            raise NotYet(said)

    wait_for(f"{node} to complain of {kme}", probe, WAITS_S)


@pytest.mark.parametrize(
    ("deviation", "complaint"),
    [
        ("wrong_length", "248 bits"),
        ("wrong_key", "KME"),
        ("redeliver", "KME"),
        ("html", "html"),
        ("error_500", "500"),
        ("silence", "no response"),
        ("hang_up", "incomplete"),
    ],
)
def test_a_faulty_kme_of_the_leader_seeds_nothing(honest: FaultyKmes, deviation: str, complaint: str) -> None:
    world = honest.world
    leader = world.observer.wait_leader()
    kme, epoch = world.cluster.layout.site(leader).kme, active_epoch(world)
    if deviation == "redeliver":
        # A delivery must have happened before it can be repeated.
        world.operator.rotate_root(expected_epoch=epoch)
        epoch = next(iter(world.observer.wait_root(epoch + 1).values())).root.epoch
    honest.tell(kme, deviation)
    world.operator.rotate_root(expected_epoch=epoch)

    wait_complaint(world, kme, leader, complaint)
    assert active_epoch(world) == epoch
    assert all(encrypts_on(world, node) for node in world.nodes)
    for node in world.others(leader):
        wait_for("the other links to be up", lambda node=node: all_up(world, node), WAITS_S)

    honest.tell(kme, "none")
    world.observer.wait_root(epoch + 1, Grade.QKD_PQC)


@pytest.mark.parametrize("deviation", ["wrong_length", "wrong_key", "redeliver"])
def test_a_faulty_kme_of_a_follower_blocks_the_epoch(honest: FaultyKmes, deviation: str) -> None:
    world = honest.world
    leader = world.observer.wait_leader()
    follower, third = world.others(leader)
    kme, epoch = world.cluster.layout.site(follower).kme, active_epoch(world)
    if deviation == "redeliver":
        world.operator.rotate_root(expected_epoch=epoch)
        epoch = next(iter(world.observer.wait_root(epoch + 1).values())).root.epoch
    honest.tell(kme, deviation)
    # The confirmations of the other two would activate the epoch if the follower took over a second to reject it.
    world.cluster.nodes[third].pause()
    try:
        world.operator.rotate_root(expected_epoch=epoch)
        wait_complaint(world, kme, world.observer.wait_leader([leader, follower]))
        assert active_epoch(world, leader, follower) == epoch
        assert all(encrypts_on(world, node) for node in (leader, follower))
    finally:
        world.cluster.nodes[third].resume()
    assert encrypts_on(world, third)

    honest.tell(kme, "none")
    world.observer.wait_root(epoch + 1, Grade.QKD_PQC)


@pytest.mark.soak
def test_a_silent_kme_of_a_follower_affects_only_that_follower(honest: FaultyKmes) -> None:
    """Two of three nodes are a quorum and continue. The third reports the problem and catches up later."""
    world = honest.world
    follower = world.others(world.observer.wait_leader())[0]
    kme, epoch = world.cluster.layout.site(follower).kme, active_epoch(world)
    honest.tell(kme, "silence")
    world.operator.rotate_root(expected_epoch=epoch)

    world.observer.wait_root(epoch + 1, Grade.QKD_PQC, nodes=world.others(follower))
    wait_complaint(world, kme, follower)
    rotated = world.payments.rotate_key(KEY)
    assert rotated.version.root_epoch == epoch + 1
    assert all(encrypts_on(world, node) for node in world.others(follower))

    honest.tell(kme, "none")
    world.observer.wait_root(epoch + 1, Grade.QKD_PQC, nodes=[follower])
    assert encrypts_on(world, follower)


def test_a_lost_dec_keys_response_leads_to_a_new_envelope(honest: FaultyKmes) -> None:
    world = honest.world
    epoch = active_epoch(world)
    node = next(node for node, status in world.observer.statuses().items() if status.role is Role.FOLLOWER)
    honest.tell(world.cluster.layout.site(node).kme, "lose_key")
    world.operator.rotate_root(expected_epoch=epoch)
    world.observer.wait_root(epoch + 1, Grade.QKD_PQC, timeout_s=40)
    assert encrypts_on(world, node)
