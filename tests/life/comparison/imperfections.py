"""Clusters of three real nodes with default settings, each with one imperfection that proves its own effect."""

import json
import random
import shutil
import socket
import ssl
import sys
import time
import tomllib
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from statistics import fmean

import tomli_w
from nat import Nat

from kmes import faulty_kme
from qkms.addresses import split_address
from qkms.pki.development import Identity
from qkms_chaos.faults.faulty_disk import FaultyDisk, build_shim
from qkms_chaos.faults.network import CLIENTS, between
from qkms_chaos.faults.toxiproxy import ToxiproxyNetwork
from qkms_chaos.workload.encryptors import northbound_urls
from qkms_client.types import Grade
from qkms_dev.cluster.config import ENCRYPTORS, EVERY_NODE, overlay_file
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.frontends import TOKEN_TTL
from qkms_dev.cluster.https import request
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.network import HOST, Loopback
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.topology import full_mesh
from qkms_dev.cluster.waits import NotYet
from qkms_dev.cluster.world import world_of
from real_clusters import released
from release_comparison.verdict import Result

PROGRAMS = Path(__file__).with_name("programs.py")
KEY = "cards"
HANG_S = 120


def require(condition, problem):
    if not condition:
        raise RuntimeError(problem)


def measure(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


class Deployment(ExitStack):
    """A sound cluster, whose nodes the given Python runs. Subclasses fill in the empty methods."""

    def __init__(self, folder):
        super().__init__()
        self.layout = open_layout(folder, topology=full_mesh(3))
        self.runs = count(1)
        self.profile_changes = {}
        self.environment = {}

    def start(self, python, toxiproxy):
        layout = self.layout
        self.network = self.connect(toxiproxy)
        overrides = {EVERY_NODE: {"northbound": {"sites": {"site-2": ["sae:a"], "site-3": ["sae:b"]}}}}
        self.cluster = cluster = Cluster(layout, self.network, overrides, self.environment)
        self.callback(cluster.close)
        self.callback(cluster.kill)
        cluster.prepare()
        for node in cluster.nodes.values():
            node.command = released.command_of(python, node)
        cluster.start_members(cluster.kmes)
        self.prepare()
        cluster.start_members(cluster.nodes)
        self.world = self.enter_context(world_of(cluster))
        self.world.observer.wait_root(1, Grade.QKD)
        self.world.operator.create_key(KEY, allow_leases=True)
        # Clients with one address use nodes that survive the failover.
        urls = list(northbound_urls(cluster).values())[1:]
        saes = [cluster.authority.issue(sae).table() for sae in ENCRYPTORS]
        self.settings = {
            "key": KEY,
            "ca": str(cluster.operator.ca),
            "vault": f"https://{HOST}:{layout.node_ports['node-2'].vault}",
            "token": self.world.operator.create_token(Identity("service", "payments").uri, ttl=TOKEN_TTL).token,
            "encryptors": [sae | {"url": url} for sae, url in zip(saes, urls, strict=True)],
        }
        self.impair()

    def connect(self, toxiproxy):
        """Returns the network, before anything is configured."""
        return Loopback(self.layout)

    def prepare(self):
        """Acts before the nodes start."""

    def impair(self):
        """Acts once the cluster serves."""

    def disturb(self, is_running):
        """Acts while a program runs."""

    def run(self, python, program, size):
        """Runs a program with the SDK of this Python. Returns its result, and its losses by their reason."""
        folder = self.layout.folder / f"{next(self.runs)}-{program}"
        folder.mkdir()
        (folder / "settings.json").write_text(json.dumps(self.settings | {"size": size}))
        for name, path in (
            ("service", self.layout.service_profile("payments")),
            ("operator", self.layout.profile),
        ):
            (folder / f"{name}.toml").write_text(
                tomli_w.dumps(tomllib.loads(path.read_text()) | self.profile_changes)
            )
        self.world.observer.wait_agreement()
        self.world.lead("node-1")
        process = self.spawn(program, [python, PROGRAMS, program, folder], folder / "output.log")
        end = time.monotonic() + HANG_S

        def is_running():
            require(time.monotonic() < end, f"the program hangs: see {process.log}")
            return process.running

        try:
            while is_running() and not (folder / "started").exists():
                time.sleep(0.02)
            if is_running():
                self.disturb(is_running)
            while is_running():
                time.sleep(0.05)
        finally:
            process.kill()
        require(process.wait_end() == 0, f"the program crashed with {process.tail(1)}: see {process.log}")
        for member in (*self.cluster.nodes.values(), *self.cluster.kmes.values()):
            member.require_running()
        calls = json.loads((folder / "result.json").read_text())
        return Result(len(calls["times"]), sum(calls["losses"].values()), fmean(calls["times"] or [0])), calls[
            "losses"
        ]

    def spawn(self, name, command, log=None, port=None):
        process = Process(name, list(map(str, command)), log or self.layout.log(name))
        self.callback(process.kill)
        process.start()

        def probe():
            with socket.socket() as connection:
                if connection.connect_ex((HOST, port)):
                    raise NotYet("it does not listen")

        if port:
            process.wait_ready(probe)
        return process

    def start_haproxy(self, name, *lines):
        """Returns the port of an HAProxy that passes TLS through."""
        program = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
        require(program, "haproxy is not installed: run `make test-tools`")
        [port] = free_ports(1)
        timeouts = ["timeout connect 5s", "timeout client 5m", "timeout server 5m"]
        config = self.layout.folder / f"{name}.cfg"
        config.write_text("\n".join(["listen qkms", f"bind {HOST}:{port}", "mode tcp", *timeouts, *lines, ""]))
        self.spawn(name, [program, "-db", "-f", config], port=port)
        return port


class UnevenSyncs(Deployment):
    """Each sync of a node's disk takes up to 1.5 s. Every run meets the same sequence of delays."""

    def connect(self, toxiproxy):
        shim = build_shim(self.layout.folder)
        self.disks = {node: FaultyDisk(shim, self.layout.home(node)) for node in self.layout.nodes}
        self.environment.update({node: disk.environment for node, disk in self.disks.items()})
        return super().connect(toxiproxy)

    def impair(self):
        self.delay(lambda: 1000)
        require(measure(lambda: self.world.operator.create_key("probe")) > 1, "the disks are not slow")
        self.delay(lambda: 0)

    def disturb(self, is_running):
        rng = random.Random(0)
        while is_running():
            self.delay(lambda: rng.randrange(1500))
            time.sleep(0.2)
        self.delay(lambda: 0)

    def delay(self, choose_ms):
        for disk in self.disks.values():
            disk.fail(f"sync / 0 0 WAIT{choose_ms()}")


class Distance(Deployment):
    """A round trip to a node takes 150 ms, from a client and from another node."""

    def connect(self, toxiproxy):
        return self.enter_context(ToxiproxyNetwork(self.layout, toxiproxy))

    def impair(self):
        self.network.slow(between([CLIENTS, *self.layout.nodes], self.layout.nodes), 75)
        require(measure(lambda: self.world.operator.create_key("probe")) > 0.3, "the nodes are not far away")


class Balancer(Distance):
    """The only endpoint is an HAProxy that takes the nodes in turn. A round trip to them takes 10 ms."""

    def impair(self):
        self.network.slow(between([CLIENTS], self.layout.nodes), 5)
        servers = [f"server {node} {self.network.rpc(node)}" for node in self.layout.nodes]
        port = self.start_haproxy("balancer", "balance roundrobin", *servers)
        self.profile_changes = {"endpoints": {"balancer": f"{HOST}:{port}"}, "pin_endpoints": True}
        certificates = {ssl.get_server_certificate((HOST, port), timeout=10) for _ in 2 * servers}
        require(len(certificates) == len(servers), "the balancer does not take the nodes in turn")


class ForgetfulNat(Deployment):
    """A NAT or balancer silently forgets the connections to all nodes, five seconds after the program's start."""

    def connect(self, toxiproxy):
        return self.enter_context(closing(Nat(self.layout)))

    def impair(self):
        address = split_address(self.network.rpc("node-1"))
        with socket.create_connection(address, timeout=2) as forgotten:
            time.sleep(0.5)
            self.network.forget()
            try:
                ssl.create_default_context().wrap_socket(forgotten, server_hostname=HOST)
            except OSError as error:
                require(isinstance(error, TimeoutError), f"a forgotten connection is not silent: {error!r}")
        ssl.get_server_certificate(address, timeout=10)
        self.network.close_forgotten()

    def disturb(self, is_running):
        time.sleep(5)
        self.network.forget()
        accepted = self.network.accepted
        try:
            while is_running():
                time.sleep(0.05)
            require(self.network.accepted > accepted, "the program never connected again")
        finally:
            self.network.close_forgotten()


class SlowCores(Deployment):
    """The nodes run for 10 of every 50 ms, as under a container's CPU limit."""

    def disturb(self, is_running):
        began = time.monotonic()
        paused_s = 0.0
        while is_running():
            for node in self.cluster.nodes.values():
                node.pause()
            paused_s += measure(lambda: time.sleep(0.04))
            for node in self.cluster.nodes.values():
                node.resume()
            time.sleep(0.01)
        require(paused_s > (time.monotonic() - began) / 2, "the nodes were not slowed down")


class SlowKme(Deployment):
    """Each KME takes 2 s for a handshake, and 1.3 s for a key."""

    def prepare(self):
        self.proxies = {}
        for node in self.layout.nodes:
            kme = self.layout.kme_of(node)
            kme_tls, node_tls = (
                tomllib.loads(self.layout.config(each).read_text())["tls"] for each in (kme, node)
            )
            [port] = free_ports(1)
            settings = {"listen": f"{HOST}:{port}", "upstream": f"https://{self.network.etsi014(node, kme)}"}
            settings |= {name: kme_tls[name] for name in ("ca", "certificate", "private_key")}
            settings |= {f"node_{name}": node_tls[name] for name in ("certificate", "private_key")}
            config = self.layout.folder / f"slow-{kme}.toml"
            config.write_text(tomli_w.dumps(settings))
            self.spawn(f"slow-{kme}", [sys.executable, faulty_kme.__file__, "--config", config], port=port)
            waiting = ["tcp-request inspect-delay 2s", "tcp-request content accept if WAIT_END"]
            front = self.start_haproxy(f"handshake-{kme}", *waiting, f"server {kme} {HOST}:{port}")
            overlay_file(self.layout.config(node), {node: {"qkd": {"kme_url": f"https://{HOST}:{front}"}}}, node)
            self.proxies[node] = port, front

    def impair(self):
        def send(method, port, path, body=None):
            return request(
                self.cluster.operator, method, f"https://{HOST}:{port}/{path}", 30, body
            ).raise_for_status()

        for port, _ in self.proxies.values():
            send("PUT", port, "deviation", {"deviation": "slow_keys"})
        _, front = self.proxies["node-1"]
        require(measure(lambda: send("GET", front, "api/v1/keys/node-2/enc_keys")) > 3.3, "the KME is not slow")


class Failover(Deployment):
    """The leader, which is also the profile's first endpoint, is killed after a second."""

    def disturb(self, is_running):
        time.sleep(1)
        require(self.world.observer.wait_leader() == "node-1", "node-1 has lost the lead too early")
        self.cluster.nodes["node-1"].kill()
        try:
            require(is_running(), "the program ended before the failover")
            while is_running():
                time.sleep(0.05)
        finally:
            self.cluster.start_members(["node-1"])
        self.world.observer.wait_root(1)
