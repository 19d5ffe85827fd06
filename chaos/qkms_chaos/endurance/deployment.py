"""Starts two sites and a witness with every listener, recovery shares, scheduled backups and a pair of agents.

Raft's timers and all time limits are the defaults. What normally turns over in hours or months does so in seconds.
"""

import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any

from qkms.pki.development import Identity
from qkms_client import Grade, Rule
from qkms_dev.cluster.config import EVERY_KME, EVERY_NODE, Table
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.logins import SUBJECT, write_login_variables
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, OnProgress
from qkms_dev.cluster.world import World, world_of
from qkms_node.config.listeners import list_listeners
from qkms_node.config.node import load
from qkms_qkd.topology import parse_topology
from qkms_qkd.topology.examples import read_example

KEY = "endurance"
FEW_DESCRIPTORS = 1_024
"""The limit of the first node, so that a burst of connections fills its listeners."""


@dataclass(frozen=True)
class Deployment:
    """The running cluster.

    Attributes:
        processes: The nodes, the KMEs and the agents.
        listeners: For each node and KME, its addresses by the name of their setting.
        credentials: The credentials of each protocol, as in `faces.toml`.
    """

    world: World
    processes: list[Process]
    listeners: dict[str, dict[str, str]]
    credentials: dict[str, Any] = field(repr=False)

    @property
    def layout(self) -> Layout:
        """The cluster's folder and members."""
        return self.world.cluster.layout


@contextmanager
def deploy(folder: Path, on_progress: OnProgress) -> Iterator[Deployment]:
    """Runs a new cluster in `folder` during the block."""
    layout = open_layout(folder, topology=parse_topology(read_example("witness")))
    (folder / "backups").mkdir()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(layout, overrides=_build_overrides(layout)))
        listeners = {node: {"--probe-listen": _choose_address()} for node in layout.nodes}
        for node, process in cluster.nodes.items():
            process.command += ("--probe-listen", listeners[node]["--probe-listen"])
        first = cluster.nodes[layout.nodes[0]]
        first.command = ("/bin/sh", "-c", f'ulimit -n {FEW_DESCRIPTORS} && exec "$@"', "sh", *first.command)
        cluster.start(on_progress)
        for node in layout.nodes:
            listeners[node].update(list_listeners(load(layout.config(node))))
        for kme, ports in layout.kme_ports.items():
            listeners[kme] = {"kme.listen": f"{HOST}:{ports.etsi014}", "kme.link_listen": f"{HOST}:{ports.link}"}

        world = stack.enter_context(world_of(cluster))
        world.observer.wait_root(1, Grade.QKD_PQC)
        world.operator.init_recovery(shares=3, threshold=2, node=layout.nodes[0])
        world.payments.create_key(KEY, allow_leases=True, rotation_period=timedelta(seconds=10))
        write_login_variables(cluster, world.operator)
        world.operator.create_policy(SUBJECT, [Rule(("crypto.encrypt", "crypto.decrypt"), (KEY,))])
        world.operator.create_role(SUBJECT, principals=[Identity("service", SUBJECT).uri], policies=[SUBJECT])
        path = write_endpoints_file(layout, cluster.network, cluster.authority, world.operator)
        assert path is not None

        agents = [_build_agent(layout, own, peer) for own, peer in permutations(layout.services)]
        for agent in agents:
            stack.callback(agent.kill)
            agent.start()
        for agent in agents:  # so that its first sample has its threads and connections
            agent.wait_ready(partial(_require_key, agent))
        processes = [*cluster.nodes.values(), *cluster.kmes.values(), *agents]
        yield Deployment(world, processes, listeners, tomllib.loads(path.read_text()))


def _build_overrides(layout: Layout) -> dict[str, Table]:
    overrides: dict[str, Table] = {
        EVERY_KME: {"keys": {"extensions": "none"}},
        EVERY_NODE: {
            "raft": {"snapshot_after_entries": 100, "keep_entries": 10, "link_rekey_ms": 10_000},
            "audit": {"rotate_bytes": 64 << 10, "max_bytes": 4 << 20},
            "log": {"served_calls": False},
        },
    }
    for node in layout.nodes:
        overrides[node] = {"metrics": {"listen": _choose_address(), "tls_listen": _choose_address()}}
    for node in layout.serving_nodes:
        overrides[node] |= {
            "backup": {"dir": str(layout.folder.absolute() / "backups"), "interval_hours": 0.004, "keep": 2},
            "root": {"rotation_period_ms": 15_000},
            "northbound": {"sites": {"west": ["sae:a"], "east": ["sae:b"]}, "max_uncollected_ms": 30_000},
            "integrations": {"xks": {"ping_listen": _choose_address()}},
        }
    return overrides


def _build_agent(layout: Layout, own: str, peer: str) -> Process:
    name = f"agent-{own}"
    command = [sys.executable, "-m", "qkms_client.agent", "file", str(layout.folder / f"{name}.key"), "--json"]
    command += ["--tunnel", KEY, "--peer-agent", Identity("service", peer).uri, "--period", "10s"]
    return Process(name, [*command, "--profile", str(layout.service_profile(own))], layout.log(name))


def _require_key(agent: Process) -> None:
    if '"event": "installed"' not in agent.log.read_text():
        raise NotYet("it has installed no key")


def _choose_address() -> str:
    return f"{HOST}:{free_ports(1)[0]}"
