"""A whole simulated cluster: its machines, networks and KMEs, and the handles that faults and tests use."""

import asyncio
import logging
import os
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from itertools import permutations
from typing import Any

from msgspec.structs import replace

from qkms.fs.pem import PemSource, PemText, as_file
from qkms.pki.authority import Authority
from qkms.pki.chains import to_pem
from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.audit_writer import AuditWriter
from qkms_chaos.simulation.cluster.configuration import (
    OPERATOR,
    PASSPHRASE,
    get_member,
    name_settings_disk,
    write_config,
)
from qkms_chaos.simulation.cluster.consensus import Engine
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.pki import create_intermediate, issue, issue_new, open_pki
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.network import QkdNetwork
from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_chaos.simulation.cluster.rpc.logins import install_logins
from qkms_chaos.simulation.cluster.rpc.transport import Transport
from qkms_chaos.simulation.cluster.runtime.process import Process
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_chaos.simulation.cluster.truth import Truth
from qkms_chaos.simulation.network import Network
from qkms_client import AsyncClient, Profile, QkmsError
from qkms_node.audit.writer_thread import WriterThread
from qkms_node.config.node import Config
from qkms_node.consensus.model.files import lock_data_dir
from qkms_node.consensus.model.settings import KIB, Limits
from qkms_node.consensus.raft import snapshots
from qkms_node.consensus.tick_thread import TickThread
from qkms_node.ledger.certificates.matching import node_principal
from qkms_node.ledger.store.queues import in_memory
from qkms_node.service.ledger.scratch_files import Scratch
from qkms_node.service.work.process import WorkerProcesses
from qkms_node.service.work.queue import usable_cores

POLL_S = 0.1
RECOVERY_TIMEOUT_S = 120.0
"""The virtual time within which a cluster without faults must get to wherever it is going."""
_SMALL = partial(Limits, segment_bytes=128 * KIB, snapshot_chunk_bytes=16 * KIB, free_floor_bytes=16 * KIB)
_EAGER_S = 75.0
"""The virtual time at which eager snapshots end.

They lift the product's limit on how often snapshots are taken, so a slow follower might never catch up.
"""


class Cluster:
    """Create it within `runtime.run`. `configure` may change the configuration of each node."""

    def __init__(self, runtime: Runtime, plan: Plan, configure: Callable[[Config], Config] = lambda c: c) -> None:
        self.runtime = runtime
        self.plan = plan
        self.authorities: list[Authority] = []
        """The intermediate CAs that nodes have, or have had."""
        self.recorded_authorities: list[Authority] = []
        """Those from before the last bootstrap, which `init --ca` lists in the CA file of each new node."""
        self.network = Network(
            runtime.agenda,
            runtime.make_rng("network"),
            list(plan.machines),
            latency_s=plan.round_trip_ms / 2000,
            keepalive=True,
            retry_s=0.4,
        )
        self.network.nearby = {pair for pair in permutations(plan.machines, 2) if plan.topology.share_site(*pair)}
        self.transport = Transport(runtime, self.network)
        self.hosts = {name: Host(runtime, self.network, self.transport, name) for name in plan.machines}
        self.qkd = QkdNetwork(runtime, plan.qkd, plan.topology, open_pki()) if plan.has_kmes else None
        self.truth = Truth(runtime)
        self.may_leave: dict[str, bool] = {}
        """The processes whose clients have a site, and whether their secrets may leave it."""
        self.must_serve: dict[str, float] = {}
        """The nodes of a healthy majority, and since when they must serve every call."""
        self._configure = configure
        self._blocked: Counter[tuple[str, str]] = Counter()
        self._replace_threads()
        self.operator = self.connect(OPERATOR)
        """A client that may do everything, and reaches every node."""

    def _replace_threads(self) -> None:
        runtime = self.runtime
        runtime.sync_s = self.plan.sync_ms / 1000
        self.transport.install()
        if self.plan.logins:
            install_logins(self.transport)
        runtime.substitute(TickThread, partial(Engine, runtime, self.network))
        runtime.substitute(WriterThread, partial(AuditWriter, runtime))
        runtime.substitute(Limits, _SMALL)
        if self.plan.eager_snapshots:
            runtime.agenda.after(_EAGER_S, partial(runtime.patch, snapshots, "SHARE", snapshots.SHARE))
            runtime.patch(snapshots, "SHARE", 0)
        runtime.substitute(as_file, partial(_copy_for_openssl, as_file))
        runtime.patch(logging, "lastResort", logging.NullHandler())  # the SDK's warnings
        runtime.substitute(lock_data_dir, lambda _: os.open(os.devnull, os.O_RDONLY))
        runtime.substitute(usable_cores, lambda: 2)
        runtime.patch(WorkerProcesses, "call", lambda _, function, arguments, __: function(*arguments))
        runtime.patch(Scratch, "keep", lambda _, data: in_memory(data))

    async def start(self) -> None:
        """Starts the KMEs, then the initial members. Does not wait for them."""
        if self.qkd is not None:
            await self.qkd.start()
        self.install_initial()

    def install_initial(self, *, await_restore: bool = False) -> None:
        """Configures and starts the members that bootstrap a cluster."""
        initial = self.plan.machines[: self.plan.nodes]
        self.recorded_authorities = list(self.authorities)
        for name in initial:
            self.install(name, initial, joining=False, await_restore=await_restore)

    def install(self, name: str, members: Iterable[str], *, joining: bool, await_restore: bool = False) -> None:
        """Configures a node on a machine, and starts it."""
        self.runtime.get_machine(name_settings_disk(name)).disk.wipe()
        qkd = None if self.qkd is None else self.qkd.section(name)
        revoked_before_ms = self.truth.revoked_before_ms.get(node_principal(name), 0)
        issued = issue_new(Identity("node", name), revoked_before_ms)
        authority = None
        if self.plan.logins and name not in self.plan.topology.witnesses:
            self.authorities.append(authority := create_intermediate(name))
        config = write_config(self.plan, name, members, qkd, issued, authority, joining)
        recorded = to_pem(each.certificate for each in self.recorded_authorities)
        config.tls.ca.write_bytes(config.tls.ca.read_bytes() + recorded)
        config = replace(config, cluster=replace(config.cluster, await_restore=await_restore))
        self.hosts[name].config = self._configure(config)
        self.hosts[name].start()

    @property
    def members(self) -> list[Host]:
        """The members according to the ledger; before it has any, the initial ones."""
        return [self.hosts[name] for name in self.truth.members or self.plan.machines[: self.plan.nodes]]

    @property
    def holders(self) -> list[Host]:
        """The members that are no witnesses."""
        return [host for host in self.members if host.name not in self.plan.topology.witnesses]

    def list_hosts(self, site: str) -> list[Host]:
        """The machines in a site."""
        return [self.hosts[name] for name in self.plan.topology.list_machines(site)]

    @property
    def leader(self) -> Host | None:
        """The running leader with the highest term."""
        terms = {
            host.node.base.replica.status().term: host for host in self.hosts.values() if host.leads and host.node
        }
        return terms[max(terms)] if terms else None

    def connect(
        self, identity: Identity, nodes: Iterable[str] = (), revision: int = 0, **settings: Any
    ) -> AsyncClient:
        """Creates a client of these nodes; by default, of all machines. `settings`: further fields of Profile.

        The client keeps to these nodes, in this order, unless `pin_endpoints` is False.
        """
        settings.setdefault("pin_endpoints", True)
        files = issue(identity)
        endpoints = {name: get_member(name).rpc_address for name in nodes or self.plan.machines}
        profile = Profile(endpoints, files.ca, files.certificate, files.private_key, **settings)
        return AsyncClient(profile, revision=revision)

    def start_client_process(self, name: str, site: str = "") -> Process:
        """Starts a process whose clients share the latency and partitions of the node `site`, if one is named."""
        self.transport.sites[name] = site
        return self.runtime.start_process(name)

    @contextmanager
    def block(self, pairs: Iterable[tuple[str, str]]) -> Iterator[None]:
        """Stops the traffic in these directions during the block. Blocks may overlap."""
        counts = Counter(pairs)
        self._blocked += counts
        self.network.blocked = set(self._blocked)
        try:
            yield
        finally:
            self._blocked -= counts
            self.network.blocked = set(self._blocked)

    def isolate(self, *places: str, but: Collection[str] = ()) -> AbstractContextManager[None]:
        """Like `block`, between these machines or sites and all others, `but` those named."""
        side = [name for name, site in self.plan.topology.site_of.items() if name in places or site in places]
        across = [(a, b) for a in side for b in self.hosts if b not in side and b not in but]
        return self.block([*across, *((b, a) for a, b in across)])

    @asynccontextmanager
    async def lose_site(self, site: str) -> AsyncIterator[None]:
        """Switches off the machines and KMEs of a site during the block."""
        async with AsyncExitStack() as stack:
            for host in self.list_hosts(site):
                stack.enter_context(host.keep_down())
                host.lose_power()
            if self.qkd is not None and site in self.plan.topology.names:
                await stack.enter_async_context(self.qkd.hold(DEAD, site))
            yield

    async def unseal(self, name: str, timeout_s: float | None = None) -> None:
        """Unseals a node as its operator would. Raises QkmsError."""
        secret = PASSPHRASE if self.plan.seal == "typed passphrase" else b""
        await self.operator.unseal(name, secret, timeout=timeout_s)

    async def wait_until(self, condition: Callable[[], object], seconds: float = RECOVERY_TIMEOUT_S) -> bool:
        """Returns True as soon as the condition holds, and False after `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not condition():  # noqa: ASYNC110  # the simulation's state has no events
                    await asyncio.sleep(POLL_S)
        return bool(condition())

    async def retry[T](self, call: Callable[[], Awaitable[T]], seconds: float = RECOVERY_TIMEOUT_S) -> T:
        """Repeats a call of the SDK until it succeeds. Raises its last error after `seconds`."""
        deadline = self.runtime.now + seconds
        while True:
            try:
                return await call()
            except QkmsError:
                if self.runtime.now >= deadline:
                    raise
            await asyncio.sleep(0.5)


def _copy_for_openssl[T](as_real_file: Callable[[PemSource], T], source: PemSource) -> T:
    """OpenSSL opens files by itself, and cannot see simulated disks."""
    return as_real_file(PemText(source.read_bytes()))
