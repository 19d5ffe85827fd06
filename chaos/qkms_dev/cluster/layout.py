"""The folder of a cluster: its files, members and ports.

    pki/          the development CA and the certificates it issued
    kme-N/        configuration and key store of a simulated KME, named by its id
    node-N/       configuration, journal, snapshots and seal key of a node, named by its id
    logs/         one log per process, kept across restarts
    profile.toml  the operator's client profile; those of services are in profiles/
    faces.toml    addresses and credentials for the protocols of other systems, once `up` runs
    cluster.toml  topology and ports, for resuming the cluster

Only one driver can use a folder at a time.
"""

import fcntl
import os
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec
import tomli_w

from qkms.fs import lookup
from qkms.fs.secret_folders import create_secret_folder
from qkms.plurals import count_of
from qkms_dev.cluster.ports import free_ports, is_taken
from qkms_dev.cluster.topology import full_mesh, localise
from qkms_qkd.topology.file import TopologyFile

SERVICES = ("payments", "ledger")
OPERATOR = "admin"
MAX_NODES = 9
RECORD = "cluster.toml"
RESERVED = ("pki", "logs", "profiles", "node", "kme", "clients", "toxiproxy")
"""Names of the folder's own entries and of groups of members, which no member may have."""


class LayoutError(Exception):
    """The folder cannot be used for this cluster; the message names it and the remedy."""


class NodePorts(msgspec.Struct, frozen=True):
    """The ports of a node. One is 0 in a folder of an older release that lacks the listener."""

    raft: int
    rpc: int
    enrol: int
    northbound: int = 0
    northbound_skip: int = 0
    vault: int = 0
    xks: int = 0
    kmip: int = 0
    crypto: int = 0


class KmePorts(msgspec.Struct, frozen=True):
    """The ports of a KME."""

    etsi014: int
    link: int
    skip: int = 0


@dataclass(frozen=True)
class Layout:
    """A folder and the contents of its cluster.toml. The last `spares` nodes do not bootstrap the cluster.

    `declared`: whether node.toml names sites and links. If not, nodes discover all but the witnesses.
    """

    folder: Path
    topology: TopologyFile
    node_ports: Mapping[str, NodePorts]
    kme_ports: Mapping[str, KmePorts]
    services: tuple[str, ...]
    spares: int = 0
    declared: bool = False

    @property
    def nodes(self) -> tuple[str, ...]:
        """Ids of the initial nodes, in order."""
        return tuple(node.id for node in self.topology.nodes[: len(self.topology.nodes) - self.spares])

    @property
    def spare_nodes(self) -> tuple[str, ...]:
        """Ids of the nodes that may join later; their KMEs run from the start."""
        return tuple(node.id for node in self.topology.nodes[len(self.nodes) :])

    @property
    def witnesses(self) -> tuple[str, ...]:
        """Ids of the nodes that only vote."""
        return tuple(node.id for node in self.topology.nodes if node.witness)

    @property
    def serving_nodes(self) -> tuple[str, ...]:
        """Ids of the initial nodes that are not witnesses."""
        return tuple(node for node in self.nodes if node not in self.witnesses)

    @property
    def sites(self) -> dict[str, tuple[str, ...]]:
        """The nodes and then the KMEs of each site that has any."""
        members = (*self.node_ports, *self.kme_ports)
        return {site: tuple(m for m in members if self.site_of(m) == site) for site in map(self.site_of, members)}

    def site_of(self, member: str) -> str:
        """The site of a node or KME."""
        nodes = {node.id: node.site for node in self.topology.nodes}
        return nodes.get(member) or self.topology.get_kme(member).site

    def kmes_of(self, node: str) -> tuple[str, ...]:
        """The KMEs of a node. Without a declaration, also those of its site that have no link."""
        [own] = (each for each in self.topology.nodes if each.id == node)
        if self.declared or own.witness:
            return tuple(kme.id for kme in self.topology.list_kmes(own))
        return tuple(kme.id for kme in self.topology.kmes if kme.site == own.site)

    def kme_of(self, node: str) -> str:
        """The first KME of a node."""
        return self.kmes_of(node)[0]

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
        return self.home(member) / ("kme.toml" if member in self.kme_ports else "node.toml")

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
    folder: Path,
    nodes: int | None = None,
    services: tuple[str, ...] = SERVICES,
    spares: int = 0,
    topology: TopologyFile | None = None,
    declared: bool = True,
) -> Layout:
    """The layout recorded in `folder`, or a new one. Raises LayoutError.

    A new one has `topology`, or else a full mesh of `nodes` (default 3). `spares`: the number of nodes that may
    join later: the last ones of `topology`, or additional ones of the mesh. A mesh is never `declared`.
    """
    if topology is not None:
        if nodes is not None:
            raise LayoutError("--nodes cannot be combined with --topology, which lists the nodes")
        topology = localise(topology)
        _check_names(topology)
    record = folder / RECORD
    if lookup.exists(record):
        layout = read_layout(folder, record)
        if nodes is not None and nodes != len(layout.nodes):
            raise LayoutError(
                f"{folder} holds a cluster of {count_of(len(layout.nodes), 'node')}, not {nodes}; "
                "omit --nodes to resume it, or choose another folder with --dir"
            )
        if topology is not None and (topology, declared) != (layout.topology, layout.declared):
            raise LayoutError(
                f"{folder} holds a cluster with another topology; "
                "omit --topology to resume it, or choose another folder with --dir"
            )
        return layout
    count = len(topology.nodes) - spares if topology else 3 if nodes is None else nodes
    if not 1 <= count <= MAX_NODES:
        raise LayoutError(f"a cluster has 1 to {MAX_NODES} nodes, not {count}")
    declared = declared and topology is not None
    topology = topology or full_mesh(count + spares)
    create_secret_folder(folder, exist_ok=True)
    node_ports = {node.id: _choose(NodePorts) for node in topology.nodes}
    kme_ports = {kme.id: _choose(KmePorts) for kme in topology.kmes}
    layout = Layout(folder, topology, node_ports, kme_ports, services, spares, declared)
    _write(layout)
    return layout


def _check_names(topology: TopologyFile) -> None:
    names = [*(node.id for node in topology.nodes), *(kme.id for kme in topology.kmes)]
    for name in names:
        if name in RESERVED or name.endswith((".toml", ".lock")):
            raise LayoutError(f"the development cluster uses the name {name} itself; rename that node or KME")


def _choose[Ports: (NodePorts, KmePorts)](kind: type[Ports]) -> Ports:
    return kind(*free_ports(len(kind.__struct_fields__)))


def with_free_ports(layout: Layout) -> Layout:
    """Replaces ports that another program has taken since the cluster last ran, and adds a missing crypto port.

    Those of Raft and RPC are recorded in the ledger, so they cannot be replaced. Raises LayoutError.
    """
    for node, ports in layout.node_ports.items():
        for port in filter(is_taken, (ports.raft, ports.rpc)):
            raise LayoutError(
                f"another program uses port {port} of {node}: stop it, or remove {layout.folder} to start over"
            )
    free = replace(
        layout,
        node_ports={node: _replace_taken(ports) for node, ports in layout.node_ports.items()},
        kme_ports={kme: _replace_taken(ports) for kme, ports in layout.kme_ports.items()},
    )
    if free != layout:
        _write(free)
    return free


def _replace_taken[Ports: (NodePorts, KmePorts)](ports: Ports) -> Ports:
    numbers = msgspec.structs.asdict(ports).items()
    taken = [name for name, port in numbers if is_taken(port) or (name, port) == ("crypto", 0)]
    return msgspec.structs.replace(ports, **{name: free_ports(1)[0] for name in taken})


class _Record(msgspec.Struct, frozen=True):
    topology: TopologyFile
    nodes: dict[str, NodePorts]
    services: tuple[str, ...]
    kmes: dict[str, KmePorts] = {}
    spares: int = 0
    declared: bool = False


def _write(layout: Layout) -> None:
    record = _Record(
        layout.topology,
        dict(layout.node_ports),
        layout.services,
        dict(layout.kme_ports),
        layout.spares,
        layout.declared,
    )
    (layout.folder / RECORD).write_text(tomli_w.dumps(to_table(record)))


def to_table(record: msgspec.Struct) -> dict[str, Any]:
    """A record as a TOML table, which omits the fields that are None."""
    table: dict[str, Any] = _drop_none(msgspec.to_builtins(record))
    return table


def _drop_none(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _drop_none(inner) for name, inner in value.items() if inner is not None}
    return [_drop_none(inner) for inner in value] if isinstance(value, list | tuple) else value


def read_layout(folder: Path, record: Path) -> Layout:
    """Reads the layout from `record`. Raises LayoutError."""
    try:
        table = tomllib.loads(record.read_text())
        found = msgspec.convert(_upgrade(table) if "sites" in table else table, _Record)
        topology = found.topology
        if (set(found.nodes), set(found.kmes)) != ({n.id for n in topology.nodes}, {k.id for k in topology.kmes}):
            raise ValueError("its ports do not match its members")
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise LayoutError(f"{record} cannot be read ({error}); remove {folder} to start over") from error
    return Layout(folder, topology, found.nodes, found.kmes, found.services, found.spares, found.declared)


def _upgrade(table: dict[str, Any]) -> dict[str, Any]:
    """Converts the record of an older release: a full mesh, with the ports of a node and its KME in one table."""
    sites = [{name.removesuffix("_port"): value for name, value in site.items()} for site in table["sites"]]
    return table | {
        "nodes": {site["node"]: site for site in sites},
        "kmes": {site["kme"]: site for site in sites},
        "topology": to_table(full_mesh(len(sites))),
    }
