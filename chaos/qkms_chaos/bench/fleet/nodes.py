"""The cluster that a fleet uses: real nodes on a share of a core each, its keys, and the services' profiles.

It has no KMEs, because their simulation would take the processor from the services.
"""

import random
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path

import httpx
import tomli_w

from qkms_chaos.bench.clients.pod_issuer import PodIssuer
from qkms_chaos.bench.fleet.services import KEY, LEASED_KEY
from qkms_chaos.bench.measure.core_shares import CoreShares
from qkms_chaos.bench.measure.machine import cpu_s, memory
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import SERVICES, open_layout
from qkms_dev.cluster.logins import list_login_addresses
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import READY_TIMEOUT_S
from qkms_dev.cluster.topology import mesh_without_kmes
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import world_of

VOTERS = 3
SERVICE = "billing"
"""The name of all services, which is also the one that `PodIssuer` gives its pods."""
METRICS_TIMEOUT_S = 30.0
_LEASES = re.compile(r'^qkms_rpc_requests_total\{code="OK",.*LeaseKey"\} (\S+)$', re.MULTILINE)


class Nodes:
    """The running nodes. `share` is the part of a core that each has at present."""

    def __init__(self, cluster: Cluster, issuer: PodIssuer, shares: CoreShares, metrics: list[int]) -> None:
        self._cluster = cluster
        self._issuer = issuer
        self._shares = shares
        self._metrics = metrics
        self._ended_cpu_s = 0.0
        self.share = 1.0

    def write_profiles(self, services: int) -> list[Path]:
        """Returns a profile for each service, in random order. Half of them log in, each with its own token."""
        layout = self._cluster.layout
        profiles = [layout.service_profile(SERVICE)] * (services - services // 2)
        for number in range(services // 2):
            profile = layout.service_profile(f"pod-{number}")
            token = profile.with_suffix(".jwt")
            token.write_text(self._issuer.sign_token(number))
            login = {"addresses": list_login_addresses(self._cluster), "token_file": token.name}
            profile.write_text(tomli_w.dumps({"ca": str(self._cluster.operator.ca), "login": login}))
            profiles.append(profile)
        return random.sample(profiles, services)

    def limit(self, share: float) -> None:
        """Gives each node this share of a core."""
        self.share = share
        for name, node in self._cluster.nodes.items():
            self._shares.limit(name, node.pid, share)

    def kill(self) -> None:
        """Kills all nodes."""
        self._ended_cpu_s = self.read_cpu_s()
        self._cluster.kill()

    def restart(self) -> None:
        """Starts all nodes, and returns once they listen. Raises ProcessDied, WaitExpired.

        A node loads its code on a whole core, because that work does not grow with the fleet.
        """
        starting = dict(self._cluster.nodes)
        for name, node in starting.items():
            node.start()
            self._shares.limit(name, node.pid, 1.0)

        def limit_those_that_listen() -> None:
            for name, node in list(starting.items()):
                pid = node.pid
                with socket.socket() as probe:
                    if probe.connect_ex((HOST, self._cluster.layout.node_ports[name].crypto)) == 0:
                        self._shares.limit(name, pid, self.share)
                        del starting[name]
            if starting:
                raise NotYet(f"no response from {', '.join(starting)}")

        wait_for("the nodes to listen", limit_those_that_listen, READY_TIMEOUT_S)

    def pause(self) -> None:
        """Lets all nodes hang."""
        for node in self._cluster.nodes.values():
            node.pause()

    def resume(self) -> None:
        """Ends the hang."""
        for node in self._cluster.nodes.values():
            node.resume()

    def read_cpu_s(self) -> float:
        """The CPU time that all nodes have used, also before a restart."""
        return self._ended_cpu_s + sum(cpu_s(node.pid) for node in self._cluster.nodes.values() if node.running)

    def read_memory(self) -> int:
        """The resident bytes of all nodes."""
        return sum(memory(node.pid).resident_bytes for node in self._cluster.nodes.values())

    def count_leases(self) -> float:
        """The leases that the nodes have granted or renewed since their start. Raises WaitExpired."""

        def read(port: int) -> str:
            try:
                url = f"http://{HOST}:{port}/metrics"
                return httpx.get(url, timeout=METRICS_TIMEOUT_S, trust_env=False).raise_for_status().text
            except httpx.HTTPError as error:
                raise NotYet(repr(error)) from None

        texts = [wait_for("a node's metrics", partial(read, port), METRICS_TIMEOUT_S) for port in self._metrics]
        return sum(map(float, _LEASES.findall("".join(texts))))


@contextmanager
def open_nodes(folder: Path, shares: CoreShares, lease_s: float, learners: int) -> Iterator[Nodes]:
    """Yields the nodes of a new cluster in `folder`, which has the services' keys and their issuer."""
    topology = mesh_without_kmes(VOTERS + learners)
    layout = open_layout(folder, None, (*SERVICES, SERVICE), learners, topology, declared=False)
    metrics = dict(zip((node.id for node in topology.nodes), free_ports(VOTERS + learners), strict=True))
    log = {"served_calls": False}  # as `qkms-node init` sets it
    overrides = {node: {"metrics": {"listen": f"{HOST}:{port}"}, "log": log} for node, port in metrics.items()}
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(layout, None, overrides))
        stack.callback(cluster.kill)  # An orderly stop would take long on a share of a core.
        cluster.start()
        issuer = PodIssuer(cluster.authority)
        stack.enter_context(issuer.serve())
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            issuer.register(world.operator)
            world.operator.create_key(KEY)
            world.operator.create_key(LEASED_KEY, allow_leases=True, max_staleness=timedelta(seconds=lease_s))
        for node in layout.spare_nodes:
            cluster.add_node(node)
        with world_of(cluster) as world:
            world.observer.wait_root(1, nodes=cluster.nodes)
        yield Nodes(cluster, issuer, shares, list(metrics.values()))
