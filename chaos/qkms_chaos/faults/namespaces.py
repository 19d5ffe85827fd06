"""A network with faults, made of network namespaces: one host per site, with nftables dropping packets.

A site's members share a namespace, connected by a veth pair to a bridge with the clients and the driver. Cuts
are rules in one nftables table of the bridge, replaced by a single `nft -f`. So a partition starts everywhere at
once and drops packets, as a real one does: TCP retransmits, and connections that outlive the cut continue. A
one-way cut also drops the acknowledgements that travel in that direction.

Needs root, iproute2 and nftables. Delays would need the kernel's netem and are Unsupported; bandwidth limits need
its tbf. A separate process removes the network, so that a driver that is killed leaves nothing behind.
"""

import os
import shlex
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from types import TracebackType

from qkms_chaos.faults.kinds import Slow
from qkms_chaos.faults.network import CLIENTS, Pair, Unsupported
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.network import Loopback
from qkms_dev.cluster.waits import patient

SUBNET = "10.213"
BRIDGE_HOST = 254
TIMEOUT_S = 15.0


class NamespaceNetwork(Loopback):
    """See FaultyNetwork."""

    kind = "netns"
    refuses = (Slow,)

    def __init__(self, layout: Layout) -> None:
        super().__init__(layout)
        self._layout = layout
        self._sites = list(layout.sites)
        # Interface names have at most 15 characters.
        self._mark = f"{os.getpid() % 1_000_000:x}"
        self._net = f"{SUBNET}.{os.getpid() % 250}"
        self._cuts: set[Pair] = set()
        self._limited: set[str] = set()

    def host(self, member: str) -> str:
        """See Network."""
        return f"{self._net}.{self._host_number(member)}"

    def inside(self, member: str, command: Sequence[str]) -> list[str]:
        """See Network."""
        return [_program("ip"), "netns", "exec", self._namespace(self._host_number(member)), *command]

    def _host_number(self, member: str) -> int:
        if member == CLIENTS:
            return BRIDGE_HOST
        return self._sites.index(self._layout.site_of(member)) + 1

    def _namespace(self, number: int) -> str:
        return f"qkms-{self._mark}-{number}"

    def _veth(self, number: int) -> str:
        return f"qc{self._mark}-{number}"

    @property
    def _bridge(self) -> str:
        return f"qb{self._mark}"

    @property
    def _table(self) -> str:
        return f"qkms_{self._mark}"

    def __enter__(self) -> NamespaceNetwork:
        problem = unavailable()
        if problem:
            raise Unsupported(problem)
        self._cleaner = self._start_cleaner()
        try:
            self._build()
        except BaseException:
            self._remove()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._remove()

    def _start_cleaner(self) -> subprocess.Popen[bytes]:
        """Starts a shell that removes the network when its stdin gets a line, or closes with the driver's
        death."""
        ip = _program("ip")
        nft = _program("nft")
        commands: list[tuple[str, ...]] = [("read", "_")]
        for number in range(1, len(self._sites) + 1):
            commands += [
                (ip, "link", "delete", self._veth(number)),
                (ip, "netns", "delete", self._namespace(number)),
            ]
        commands += [(ip, "link", "delete", self._bridge), (nft, "delete", "table", "bridge", self._table)]
        return subprocess.Popen(
            [_program("sh"), "-c", "; ".join(map(shlex.join, commands))],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # a signal to the driver's process group must not reach it
        )

    def _remove(self) -> None:
        self._cleaner.communicate(b"\n", patient(TIMEOUT_S))

    def _build(self) -> None:
        _run("ip", "link", "add", self._bridge, "type", "bridge")
        _run("ip", "address", "add", f"{self._net}.{BRIDGE_HOST}/24", "dev", self._bridge)
        _run("ip", "link", "set", self._bridge, "up")
        for number in range(1, len(self._sites) + 1):
            name = self._namespace(number)
            veth = self._veth(number)
            _run("ip", "netns", "add", name)
            _run("ip", "link", "add", veth, "type", "veth", "peer", "eth0", "netns", name)
            _run("ip", "link", "set", veth, "master", self._bridge, "up")
            _run("ip", "-n", name, "address", "add", f"{self._net}.{number}/24", "dev", "eth0")
            for link in ("lo", "eth0"):
                _run("ip", "-n", name, "link", "set", link, "up")

    # Faults.

    def cut(self, pairs: Iterable[Pair]) -> None:
        """See FaultyNetwork."""
        chosen = set(pairs)
        for one, other in chosen:
            if {one, other} <= self._layout.node_ports.keys() and self.host(one) == self.host(other):
                raise Unsupported(f"{one} and {other} share a host: use the network toxiproxy to separate them")
        self._cuts |= chosen
        self._apply()

    def slow(self, pairs: Iterable[Pair], delay_ms: int, jitter_ms: int = 0) -> None:
        """See FaultyNetwork."""
        raise Unsupported("delay needs the kernel's netem: use the network toxiproxy")

    def limit(self, pairs: Iterable[Pair], kib_per_s: int) -> None:
        """See FaultyNetwork; here the limit applies to everything that the first of a pair sends."""
        for sender in {sender for sender, _ in pairs if sender != CLIENTS}:
            number = self._host_number(sender)
            shape = ("tbf", "rate", f"{kib_per_s * 8}kbit", "burst", "32kbit", "latency", "400ms")
            verb = "replace" if self._namespace(number) in self._limited else "add"
            _run("tc", "-n", self._namespace(number), "qdisc", verb, "dev", "eth0", "root", *shape)
            self._limited.add(self._namespace(number))

    def reset(self, pairs: Iterable[Pair]) -> None:
        """See FaultyNetwork."""
        # The receiver's sockets are closed, so that it answers everything that still arrives on them with a reset.
        for sender, receiver in pairs:
            if receiver != CLIENTS:
                namespace = self._namespace(self._host_number(receiver))
                _run("ip", "netns", "exec", namespace, "ss", "--kill", "dst", self.host(sender))

    def heal(self) -> None:
        """See FaultyNetwork."""
        self._cuts.clear()
        self._apply()
        for namespace in self._limited:
            _run("tc", "-n", namespace, "qdisc", "delete", "dev", "eth0", "root")
        self._limited.clear()

    def _apply(self) -> None:
        """Applies the current cuts.

        Cuts between hosts change in one transaction. Each host cuts its nodes off from its KME itself.
        """
        within = {pair for pair in self._cuts if self.host(pair[0]) == self.host(pair[1])}
        rules = sorted({rule for pair in self._cuts - within for rule in self._build_rules(*pair)})
        _run("nft", "-f", "-", data=_table("bridge", self._table, ("forward", "input", "output"), rules))
        for members in self._layout.sites.values():
            kmes = {kme: ports.etsi014 for kme, ports in self._layout.kme_ports.items() if kme in members}
            rules = [f"tcp dport {kmes[to]} drop" for _, to in sorted(within) if to in kmes]
            rules += [f"tcp sport {kmes[sender]} drop" for sender, _ in sorted(within) if sender in kmes]
            table = _table("inet", self._table, ("input",), rules)
            _run(*self.inside(members[0], (_program("nft"), "-f", "-")), data=table)

    def _build_rules(self, sender: str, receiver: str) -> list[str]:
        """Returns the nftables rules that drop all packets from one member's host to another's.

        Between two KMEs, they drop only the KMEs' own traffic, so that the nodes on those hosts stay connected.
        """
        hosts = f"ip saddr {self.host(sender)} ip daddr {self.host(receiver)}"
        kmes = self._layout.kme_ports
        if sender in kmes and receiver in kmes:
            return [f"{hosts} tcp dport {kmes[receiver].link} drop", f"{hosts} tcp sport {kmes[sender].link} drop"]
        return [f"{hosts} drop"]


def _table(family: str, name: str, hooks: Sequence[str], rules: Sequence[str]) -> str:
    """An nft script that replaces the table."""
    chains = [
        f"chain {hook} {{ type filter hook {hook} priority 0; {'; '.join((*rules, ''))} }}" for hook in hooks
    ]
    table = f"table {family} {name}"
    return "\n".join((f"{table} {{}}", f"delete {table}", f"{table} {{", *chains, "}"))


def unavailable() -> str:
    """The reason why this machine cannot run such a network; empty if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for program in ("ip", "nft", "tc", "ss"):
        if shutil.which(program) is None:
            return f"{program} is not installed: install iproute2 and nftables"
    name = f"qkms-probe-{os.getpid()}"
    probe = _done("ip", "netns", "add", name)
    if probe.returncode != 0:
        return f"this machine cannot create network namespaces: {probe.stderr.strip()[:100]}"
    _done("ip", "netns", "delete", name)
    table = _done("nft", "-c", "-f", "-", data="table bridge qkms_probe { }")
    return f"this kernel has no nftables for bridges: {table.stderr.strip()[:100]}" if table.returncode else ""


def _program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise Unsupported(f"{name} is not installed")
    return path


def _done(name: str, *arguments: str, data: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [_program(name), *arguments],
        input=data,
        capture_output=True,
        text=True,
        check=False,
        timeout=patient(TIMEOUT_S),
    )


def _run(name: str, *arguments: str, data: str = "") -> None:
    done = _done(name, *arguments, data=data)
    if done.returncode != 0:
        raise Unsupported(f"{name} {' '.join(arguments)}: {done.stderr.strip()[:200]}")
