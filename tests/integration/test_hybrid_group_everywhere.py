"""Every listener and outgoing connection of a real cluster negotiates X25519MLKEM768, as seen on the wire."""

import socket
import tomllib
from contextlib import ExitStack

import httpx
import pytest

from networks.wiretap import X25519MLKEM768, Wiretap, negotiated_group
from qkms import tls
from qkms.addresses import split_address
from qkms.pki.development import Identity
from qkms.tls.blocking import handshake_over
from qkms_client import AsyncClient, Client, Profile
from qkms_dev.cluster.network import HOST, Loopback
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, patient, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Tapped(Loopback):
    """Records every connection between nodes and KMEs."""

    def __init__(self, layout, stack):
        super().__init__(layout)
        self._stack = stack
        self.taps = {}

    def raft(self, caller, target):
        return self._tap(caller, target, super().raft(caller, target))

    def etsi014(self, caller, kme):
        return self._tap(caller, kme, super().etsi014(caller, kme))

    def kme_link(self, caller, target):
        return self._tap(caller, target, super().kme_link(caller, target))

    def _tap(self, caller, target, address):
        if (caller, target) not in self.taps:
            self.taps[caller, target] = self._stack.enter_context(Wiretap(split_address(address)))
        return self.taps[caller, target].address


@pytest.fixture(scope="module")
def world(make_world):
    plain, secure, skip = (f"{HOST}:{port}" for port in free_ports(3))
    overrides = {
        "node-1": {"metrics": {"listen": plain, "tls_listen": secure}},
        "node-2": {"raft": {"require_hybrid": True}, "qkd": {"require_hybrid": True}},
        "kme-1": {"skip": {"listen": skip}},
    }
    with (
        ExitStack() as stack,
        make_world(network=lambda layout: Tapped(layout, stack), overrides=overrides, nodes=2) as world,
    ):
        world.observer.wait_root(1)
        yield world


def list_groups(tap):
    """Leaves out connections that ended before the server answered, or that are just beginning."""
    return [negotiated_group(recording.from_server) for recording in tap.recordings if recording.from_server]


def read_config(world, member):
    return tomllib.loads(world.cluster.layout.config(member).read_text())


def list_listeners(table, prefix=""):
    for name, value in table.items():
        if isinstance(value, dict):
            yield from list_listeners(value, f"{prefix}{name}.")
        elif name.endswith("listen"):
            yield prefix + name, value


def test_connections_between_nodes_and_kmes(world):
    taps = world.cluster.network.taps
    assert len(taps) == 6

    def probe():
        for pair, tap in taps.items():
            # Only one of two KMEs runs their link; the other calls it when a key is drawn there.
            if not list_groups(tap) and pair != ("kme-2", "kme-1"):
                raise NotYet(f"no connection for {pair}")

    wait_for("connections", probe, 30)
    assert {group for tap in taps.values() for group in list_groups(tap)} == {X25519MLKEM768}
    metrics = httpx.get(f"http://{read_config(world, 'node-1')['metrics']['listen']}/metrics", trust_env=False)
    assert 'qkms_raft_peer_tls_group{group="X25519MLKEM768",peer="node-2"} 1.0' in metrics.text


@pytest.mark.parametrize(("member", "count"), [("node-1", 10), ("kme-1", 3)])
def test_every_listener(world, member, count):
    files = world.cluster.authority.issue(Identity("service", "payments"))
    context = tls.client_context([files.ca], files.certificate, files.private_key, alpn=["h2", "http/1.1"])
    listeners = dict(list_listeners(read_config(world, member)))
    listeners.pop("metrics.listen", None)  # plain HTTP on loopback
    groups = {}
    for name, address in listeners.items():
        with (
            Wiretap(split_address(address)) as tap,
            socket.create_connection(split_address(tap.address), patient(10)) as sock,
        ):
            handshake_over(sock, tls.Session(context, HOST))
            groups[name] = negotiated_group(tap.recordings[0].from_server)
    assert groups == dict.fromkeys(listeners, X25519MLKEM768)
    assert len(groups) == count


async def test_clients(world):
    files = world.cluster.authority.issue(Identity("service", "payments"))
    with Wiretap((HOST, world.cluster.layout.node_ports["node-1"].rpc)) as tap:
        profile = Profile(
            {"node-1": tap.address},
            files.ca,
            files.certificate,
            files.private_key,
            timeout_s=patient(15),
            pin_endpoints=True,
        )
        with Client(profile) as client:
            client.create_key("sync")
        async with AsyncClient(profile) as client:
            await client.create_key("async")
        # Each client first checks the server's identity on a connection without calls.
        assert len(list_groups(tap)) >= 4
        assert set(list_groups(tap)) == {X25519MLKEM768}
