"""The folder of a cluster: its files, members and ports.

    pki/          the development CA and the certificates it issued
    kme-N/        configuration and key store of a simulated KME
    node-N/       configuration, journal, snapshots and seal key of a node
    logs/         one log per process, kept across restarts
    profile.toml  the operator's client profile; those of services are in profiles/
    faces.toml    addresses and credentials for the protocols of other systems, once `up` runs
    cluster.toml  members and ports, for resuming the cluster

Only one driver can use a folder at a time. Each node has its own KME, as each site does.
"""

import fcntl
import os
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import tomli_w

from qkms_dev.cluster.ports import free_ports, is_taken

CLUSTER_ID = "dev"
SERVICES = ("payments", "ledger")
OPERATOR = "admin"
MAX_NODES = 9
PORTS_PER_SITE = 11
RECORD = "cluster.toml"


class LayoutError(Exception):
    """The folder cannot be used for this cluster; the message names it and the remedy."""


@dataclass(frozen=True)
class Site:
    """One node and its KME with their loopback ports.

    A port is 0 in a folder of an older release that lacks the listener.
    """

    node: str
    kme: str
    raft_port: int
    rpc_port: int
    etsi014_port: int
    link_port: int
    enrol_port: int
    northbound_port: int = 0
    northbound_skip_port: int = 0
    vault_port: int = 0
    xks_port: int = 0
    kmip_port: int = 0
    crypto_port: int = 0


@dataclass(frozen=True)
class Layout:
    """A folder and the contents of its cluster.toml."""

    folder: Path
    sites: tuple[Site, ...]
    services: tuple[str, ...]
    spares: int = 0

    @property
    def nodes(self) -> tuple[str, ...]:
        """Ids of the initial nodes, in order."""
        return tuple(site.node for site in self.sites[: len(self.sites) - self.spares])

    @property
    def spare_nodes(self) -> tuple[str, ...]:
        """Ids of the nodes that may join later; their KMEs run from the start."""
        return tuple(site.node for site in self.sites[len(self.sites) - self.spares :])

    def site(self, member: str) -> Site:
        """The site of a node or KME, by id."""
        return next(s for s in self.sites if member in (s.node, s.kme))

    @property
    def pki(self) -> Path:
        """The CA's folder."""
        return self.folder / "pki"

    @property
    def logs(self) -> Path:
        """Folder of the log files."""
        return self.folder / "logs"

    @property
    def profile(self) -> Path:
        """The operator's client profile."""
        return self.folder / "profile.toml"

    def service_profile(self, service: str) -> Path:
        """A service's client profile."""
        return self.folder / "profiles" / f"{service}.toml"

    def home(self, member: str) -> Path:
        """The folder of a node or KME."""
        return self.folder / member

    def config(self, member: str) -> Path:
        """The configuration file of a node or KME."""
        return self.home(member) / ("kme.toml" if member.startswith("kme") else "node.toml")

    def log(self, member: str) -> Path:
        """The log file of a node or KME."""
        return self.logs / f"{member}.log"

    @contextmanager
    def held(self) -> Iterator[None]:
        """Locks the folder against other drivers. Raises LayoutError if one is using it."""
        with (self.folder / "driver.lock").open("a+") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                lock.seek(0)
                raise LayoutError(
                    f"{self.folder} is in use by process {lock.read().strip() or 'unknown'}; "
                    "stop that process first, or choose another folder with --dir"
                ) from None
            lock.truncate(0)
            lock.write(f"{os.getpid()}\n")
            lock.flush()
            yield


def open_layout(
    folder: Path, nodes: int | None = None, services: tuple[str, ...] = SERVICES, spares: int = 0
) -> Layout:
    """The layout recorded in `folder`, or a new one with `nodes` nodes (default 3). Raises LayoutError.

    `spares`: additional sites whose nodes do not bootstrap the cluster and may join it later.
    """
    record = folder / RECORD
    if record.exists():
        layout = read_layout(folder, record)
        if nodes is not None and nodes != len(layout.nodes):
            raise LayoutError(
                f"{folder} holds a cluster of {len(layout.nodes)} nodes, not {nodes}; "
                "omit --nodes to resume it, or choose another folder with --dir"
            )
        return layout
    count = 3 if nodes is None else nodes
    if not 1 <= count <= MAX_NODES:
        raise LayoutError(f"a cluster has 1 to {MAX_NODES} nodes, not {count}")
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    total = count + spares
    ports = iter(free_ports(PORTS_PER_SITE * total))
    sites = tuple(
        Site(f"node-{n}", f"kme-{n}", *(next(ports) for _ in range(PORTS_PER_SITE))) for n in range(1, total + 1)
    )
    _write(record, sites, services, spares)
    return Layout(folder, sites, services, spares)


def with_free_ports(layout: Layout) -> Layout:
    """Replaces ports that another program has taken since the cluster last ran, and adds a missing crypto port.

    Those of Raft and RPC are recorded in the ledger, so they cannot be replaced. Raises LayoutError.
    """
    sites = []
    for site in layout.sites:
        taken = {name: port for name, port in vars(site).items() if name.endswith("_port") and is_taken(port)}
        for name in ("raft_port", "rpc_port"):
            if name in taken:
                problem = f"another program uses port {taken[name]} of {site.node}"
                raise LayoutError(f"{problem}: stop it, or remove {layout.folder} to start over")
        if not site.crypto_port:
            taken["crypto_port"] = 0
        chosen: dict[str, Any] = dict(zip(taken, free_ports(len(taken)), strict=True)) if taken else {}
        sites.append(replace(site, **chosen))
    if tuple(sites) == layout.sites:
        return layout
    _write(layout.folder / RECORD, sites, layout.services, layout.spares)
    return replace(layout, sites=tuple(sites))


def _write(record: Path, sites: Sequence[Site], services: Sequence[str], spares: int) -> None:
    table = {"services": list(services), "spares": spares, "sites": [vars(site) for site in sites]}
    record.write_text(tomli_w.dumps(table))


def read_layout(folder: Path, record: Path) -> Layout:
    """Reads the layout from `record`. Raises LayoutError."""
    try:
        table = tomllib.loads(record.read_text())
        sites = tuple(Site(**site) for site in table["sites"])
        return Layout(folder, sites, tuple(table["services"]), table.get("spares", 0))
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise LayoutError(f"{record} cannot be read ({error}); remove {folder} to start over") from error
