"""Runs a whole cluster as real processes: starts the KMEs first, then the nodes; stops them in reverse order.

Each member is a Process, so tests can inject any fault. Nodes may start in any order, since they find each other.
Use `observe` to ask members for their state.
"""

import subprocess
import sys
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from types import TracebackType

import grpc
import httpx
from grpc_health.v1 import health, health_pb2

from qkms.fs import lookup
from qkms.pki.algorithms import P256
from qkms.pki.development import DevelopmentPki, Material
from qkms_client import Client, Invitation, load_profile
from qkms_client.errors import QkmsError
from qkms_dev.cluster.config import (
    EVERY_NODE,
    OPERATOR_IDENTITY,
    Overrides,
    crypto_address,
    overlay_file,
    placement,
    qkd_table,
    write_all,
)
from qkms_dev.cluster.kme_admin import KmeAdmin
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import Loopback, Network
from qkms_dev.cluster.process import READY_TIMEOUT_S, STOP_TIMEOUT_S, Process, ProcessHangs
from qkms_dev.cluster.waits import NotYet, OnProgress, patient, wait_for

PROBE_TIMEOUT_S = 2.0
JOIN_TIMEOUT_S = 30.0
CHANGE_TIMEOUT_S = 30.0


class JoinRefused(Exception):
    """`qkms-node join` failed; the message is its own."""


class Cluster:
    """The processes of a layout. As a context manager, it stops them on exit.

    `environment`: variables for some members' processes, by id, added to those of this process.
    `algorithm`: that of the certificates, if the cluster is new.
    """

    def __init__(
        self,
        layout: Layout,
        network: Network | None = None,
        overrides: Overrides | None = None,
        environment: Mapping[str, Mapping[str, str]] | None = None,
        algorithm: str = P256,
    ) -> None:
        self.layout = layout
        self._environment = environment or {}
        self.network = network or Loopback(layout)
        self._overrides = overrides or {}
        self._held = ExitStack()
        self.authority = DevelopmentPki(layout.pki, algorithm=algorithm)
        self.algorithm = self.authority.authority.algorithm
        self.operator: Material = self.authority.issue(OPERATOR_IDENTITY)
        self.kmes = {kme: self._process(kme, "qkms_qkd.kme") for kme in layout.kme_ports}
        joined = [node for node in layout.spare_nodes if lookup.exists(layout.config(node))]
        self.nodes = {node: self._process(node, "qkms_node") for node in (*layout.nodes, *joined)}
        self.kme_admin = KmeAdmin(layout, self.network, self.operator)

    def _process(self, member: str, module: str) -> Process:
        command = [sys.executable, "-m", module, "serve", "--config", str(self.layout.config(member))]
        command = self.network.inside(member, command)
        return Process(member, command, self.layout.log(member), self._environment.get(member))

    def __enter__(self) -> Cluster:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def prepare(self) -> None:
        """Locks the folder and writes certificates, configurations and profiles. Raises LayoutError."""
        self._held.enter_context(self.layout.held())
        write_all(self.layout, self.network, self.authority, self._overrides)

    def start(self, on_progress: OnProgress = lambda _: None) -> None:
        """Prepares and starts every member, and waits until each accepts calls.

        Calls `on_progress` with the current step. Raises LayoutError, ProcessDied, WaitExpired.
        """
        self.prepare()
        on_progress("starting the KMEs")
        self.start_members(self.kmes)
        on_progress("starting the nodes")
        self.start_members(self.nodes)

    def start_members(self, names: Iterable[str], timeout_s: float = READY_TIMEOUT_S) -> None:
        """Starts these nodes or KMEs together and waits until each accepts calls."""
        chosen = list(names)
        for name in chosen:
            self.member(name).start()
        for name in chosen:
            self.member(name).wait_ready(partial(self._probe, name), timeout_s)

    def add_node(self, node: str, through: str | None = None) -> None:
        """Lets a spare node join as a learner with a one-time token, starts it and waits until it accepts calls.

        `through`: the node whose enrolment listener it uses, by default any. Raises JoinRefused, ProcessDied,
        WaitExpired.
        """
        raft = f"{self.network.host(node)}:{self.layout.node_ports[node].raft}"
        with self._operating() as operator:
            invitation = operator.add_member(node, raft, self.network.rpc(node), **placement(self.layout, node))
        self.join(node, invitation, through)
        self.nodes[node] = self._process(node, "qkms_node")
        self.start_members([node])

    def join(self, node: str, invitation: Invitation, through: str | None = None) -> None:
        """Runs `qkms-node join` for a spare node at the enrolment listener of `through`. Raises JoinRefused."""
        ports = self.layout.node_ports[node]
        host = self.network.host(node)
        server = through or next(n for n, p in self.nodes.items() if p.running and n not in self.layout.witnesses)
        enrol = f"{self.network.host(server)}:{self.layout.node_ports[server].enrol}"
        command = [sys.executable, "-m", "qkms_node", "join", "--token", "-"]
        command += ["--server", enrol, "--ca-fingerprint", invitation.ca_fingerprint]
        command += ["--dir", str(self.layout.home(node)), "--raft-listen", f"{host}:{ports.raft}"]
        command += ["--rpc-listen", f"{host}:{ports.rpc}", "--enrol-listen", f"{host}:{ports.enrol}"]
        if crypto := crypto_address(self.layout, self.network, node):
            command += ["--crypto-listen", crypto]
        # The layout has reserved no ports for these.
        command += [f"--without={duty}" for duty in ("metrics", "vault", "xks", "kmip", "etsi014", "skip")]
        kmes = self.layout.kmes_of(node)
        if kmes:
            command += ["--kme-id", kmes[0], "--kme-url", f"https://{self.network.etsi014(node, kmes[0])}"]
        done = subprocess.run(
            self.network.inside(node, command),
            input=invitation.token,
            text=True,
            capture_output=True,
            timeout=patient(JOIN_TIMEOUT_S),
        )
        if done.returncode != 0:
            raise JoinRefused(done.stderr.strip())
        if kmes:  # `join` takes one KME, without its protocol
            qkd = {"kme_id": None, "kme_url": None} | qkd_table(self.layout, self.network, node)
            overlay_file(self.layout.config(node), {node: {"qkd": qkd}}, node)
        overlay_file(self.layout.config(node), self._overrides, EVERY_NODE, node)

    def remove_node(self, node: str, timeout_s: float = CHANGE_TIMEOUT_S) -> None:
        """Removes a node, waits until the leader has carried out the removal, and stops it. Raises WaitExpired."""
        with self._operating() as operator:
            operator.remove_member(node)

            def probe() -> None:
                try:
                    found = {member.id: member for member in operator.list_members()}
                except QkmsError as error:
                    raise NotYet(str(error)) from None
                if node in found:
                    raise NotYet(found[node].trouble or "it is still a member")

            wait_for(f"{node} to be removed", probe, timeout_s)
        self.nodes.pop(node).terminate()

    def member(self, name: str) -> Process:
        """The process of a node or KME."""
        return self.nodes[name] if name in self.nodes else self.kmes[name]

    def stop(self, timeout_s: float = STOP_TIMEOUT_S) -> dict[str, int]:
        """Sends SIGTERM to the nodes, then to the KMEs, and returns exit codes by member.

        Raises ProcessHangs once all have stopped.
        """
        codes: dict[str, int] = {}
        hanging: list[str] = []
        for group in (self.nodes, self.kmes):
            running = [p for p in group.values() if p.running]
            for process in running:
                process.ask_to_stop()
            for process in running:
                try:
                    codes[process.name] = process.wait_end(timeout_s)
                except ProcessHangs as error:
                    hanging.append(str(error))
        if hanging:
            raise ProcessHangs("\n".join(hanging))
        return codes

    def kill(self) -> None:
        """Sends SIGKILL to every member."""
        for process in (*self.nodes.values(), *self.kmes.values()):
            process.kill()

    def close(self) -> None:
        """Stops all running members and unlocks the folder."""
        try:
            self.stop()
        finally:
            self.kill()
            self._held.close()

    def _operating(self) -> Client:
        known = load_profile(self.layout.profile)
        return Client(replace(known, timeout_s=patient(known.timeout_s)))

    def _probe(self, member: str) -> None:
        if member in self.nodes:
            self._probe_node(member)
        else:
            self._probe_kme(member)

    def _probe_kme(self, kme: str) -> None:
        try:
            self.kme_admin.links(kme)
        except httpx.HTTPError as error:
            raise NotYet(f"{type(error).__name__}: {error}") from None

    def _probe_node(self, node: str) -> None:
        files = self.operator
        credentials = grpc.ssl_channel_credentials(
            files.ca.read_bytes(), files.private_key.read_bytes(), files.certificate.read_bytes()
        )
        with grpc.secure_channel(self.network.rpc(node), credentials) as channel:
            check = channel.unary_unary(
                f"/{health.SERVICE_NAME}/Check",
                request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
                response_deserializer=health_pb2.HealthCheckResponse.FromString,
            )
            try:
                check(health_pb2.HealthCheckRequest(service=""), timeout=patient(PROBE_TIMEOUT_S))
            except grpc.RpcError as error:
                raise NotYet(f"the health check failed: {error}") from None
