"""`qkms dev` and `qkms-chaos up`: runs a cluster in the foreground and shows its state until it is stopped.

Resumes the cluster in the folder. Members that die are shown, not restarted, so that one can kill members by hand
and watch the cluster react.
"""

import signal
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.console import Console
from rich.live import Live

from qkms.cli.log_queue import queue_output, warn_of_dropped
from qkms.cli.signals import set_on_signals
from qkms.fs import lookup
from qkms.key_ids import is_basic
from qkms.pki.development import TRUST_DOMAIN, Identity
from qkms.plurals import count_of
from qkms.printable import escape_controls
from qkms.sites import describe_grade
from qkms_client import QkmsError
from qkms_client.setup.reading import read_setup
from qkms_dev.cluster.config import write_service_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.layout import Layout, open_layout, with_free_ports
from qkms_dev.cluster.logins import write_login_variables
from qkms_dev.cluster.observe import Observer
from qkms_dev.cluster.world import World, world_of
from qkms_dev.status_table import View, lines, render
from qkms_qkd.topology import SettingsError, TopologyFile, read_topology
from qkms_qkd.topology.evaluation import find_keyless_fibres
from qkms_qkd.topology.layout import analyse_topology

SAMPLE_EVERY_S = 1.0
_SERVICES = Identity("service", "").uri


def up(folder: Path, nodes: int | None, topology_file: Path | None = None, setup: Sequence[Path] = ()) -> None:
    """Runs until SIGINT or SIGTERM, then stops every process. Exits with status 1 if the cluster fails."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if not sys.stdout.isatty():  # a terminal shows a live table instead of a log
        queue_output(warn_of_dropped, with_stdout=True)
    console = Console()
    try:
        _run(console, folder, nodes, _read(topology_file) if topology_file else None, setup)
    except FAILURES as error:
        exit_with_error(console, error)


def _read(path: Path) -> TopologyFile:
    try:
        return read_topology(path)
    except SettingsError as error:
        raise error if error.field == str(path) else SettingsError(str(path), str(error)) from None


def _run(
    console: Console, folder: Path, nodes: int | None, topology: TopologyFile | None, setup: Sequence[Path]
) -> None:
    services = _list_services(setup) if setup else []  # an invalid file is refused before anything starts
    layout = open_layout(folder, nodes, topology=topology)
    resumed = lookup.exists(layout.log(layout.nodes[0]))
    if resumed:
        with layout.held():
            layout = with_free_ports(layout)
    with Cluster(layout) as cluster:
        try:
            console.print(f"{'Resuming' if resumed else 'Starting'} the cluster in {folder}", highlight=False)
            if layout.declared:
                console.print(describe_topology(layout), highlight=False, markup=False, soft_wrap=True)
            cluster.start(lambda what: console.print(f"{what} …", highlight=False))
            print_access_commands(console, cluster)
            with world_of(cluster) as world:
                if setup:
                    _apply_setup(console, cluster, world, setup, services)
                try:
                    login = f". {write_login_variables(cluster, world.operator)} && {_beside_python('qkms')} login"
                except QkmsError as error:  # a resumed cluster may not have reached the version yet
                    login = f"not set up: {error}"
                console.print(f"login:     {login}", highlight=False, markup=False, soft_wrap=True)
                endpoints_file = write_endpoints_file(layout, cluster.network, cluster.authority, world.operator)
                if endpoints_file is not None:
                    console.print(
                        f"others:    {endpoints_file} for Vault, AWS, KMIP and encryptors\n", highlight=False
                    )
                _show(console, cluster, world.observer, _stop_requested())
        except KeyboardInterrupt:
            _stop_requested()
        console.print("Stopping every process …", highlight=False)
        codes = cluster.stop()
    ends = ", ".join(f"{name} ({code})" for name, code in codes.items())
    console.print(f"All processes are stopped: {ends}", highlight=False, soft_wrap=True)


def _list_services(setup: Sequence[Path]) -> list[str]:
    """Returns the services that the files' roles name, without patterns and logins. Raises SetupInvalid."""
    records = read_setup(setup, TRUST_DOMAIN).records
    principals = (each for name in records if name.startswith("roles/") for each in records[name]["principals"])
    return sorted(filter(is_basic, {each.removeprefix(_SERVICES) for each in principals if _SERVICES in each}))


def _apply_setup(
    console: Console, cluster: Cluster, world: World, setup: Sequence[Path], services: list[str]
) -> None:
    layout = cluster.layout
    world.observer.wait_root(1)
    changes = world.operator.apply_setup(setup, may_widen=True).changes
    said = [f"setup:     {count_of(len(changes), 'record')} changed"]
    said += [f"warning:   {change.name} {each}" for change in changes for each in change.warnings]
    for service in services:
        write_service_profile(layout, cluster.network, cluster.authority, service)
        said.append(f"profile:   {layout.service_profile(service)}")
        if service in layout.services:
            said.append(f"warning:   {service} may use every key here, whatever the file allows it")
    console.print("\n".join(map(escape_controls, said)), highlight=False, markup=False, soft_wrap=True)


def describe_topology(layout: Layout) -> str:
    """The members of each site, the grade that the root can have, and what differs from the topology file."""
    topology = layout.topology
    named = {node: f"{node} (witness)" for node in layout.witnesses}
    sites = [
        f"site {site}: {', '.join(named.get(m, m) for m in members)}" for site, members in layout.sites.items()
    ]
    return "\n".join(
        (
            *sites,
            describe_grade(analyse_topology(topology, find_keyless_fibres(topology))),
            "All members run on loopback, with simulated KMEs and the development CA.",
            "The topology's addresses, URLs, certificates and SAE ids are not used.",
        )
    )


def _stop_requested() -> threading.Event:
    """An event that SIGINT and SIGTERM set from now on, instead of interrupting the program.

    An exception raised while the cluster is being queried could get lost in a library or leave it in a state that
    cannot be closed. Stopping takes bounded time, so a second signal, such as one passed on by a launcher, must
    not cut it short.
    """
    asked = threading.Event()
    set_on_signals(asked)
    return asked


def print_access_commands(console: Console, cluster: Cluster) -> None:
    """Prints one command for the operator, one for each service, and the location of the logs."""
    layout = cluster.layout
    qkms = _beside_python("qkms")
    console.print(f"operator:  {qkms} --profile {layout.profile} status", highlight=False, soft_wrap=True)
    for service in layout.services:
        profile = layout.service_profile(service)
        console.print(f"service:   {qkms} --profile {profile} keys list", highlight=False, soft_wrap=True)
    console.print(f"logs:      {layout.logs}\nCtrl-C stops every process.\n", highlight=False, soft_wrap=True)


def _beside_python(command: str) -> Path:
    """The path of a command in this environment, as typed from the current folder; it need not be on PATH."""
    path = Path(sys.executable).with_name(command)
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path


def _show(console: Console, cluster: Cluster, observer: Observer, stop: threading.Event) -> None:
    if not console.is_terminal:
        _show_changes(console, observer, stop)
        return
    title = f"qkms cluster in {cluster.layout.folder} (Ctrl-C stops it)"
    with Live(console=console, auto_refresh=False, transient=True) as live:
        while not stop.is_set():
            live.update(render(sample_cluster(observer), title), refresh=True)
            stop.wait(SAMPLE_EVERY_S)


def _show_changes(console: Console, observer: Observer, stop: threading.Event) -> None:
    known: set[str] = set()
    while not stop.is_set():
        now = lines(sample_cluster(observer))
        for line in now:
            if line not in known:
                console.print(line, highlight=False, soft_wrap=True)
        known = set(now)
        stop.wait(SAMPLE_EVERY_S)


def sample_cluster(observer: Observer) -> View:
    """Queries the status and links of all nodes at the same time."""
    with ThreadPoolExecutor(max_workers=len(observer.nodes)) as pool:
        links = pool.map(observer.links, observer.nodes)
        statuses = observer.statuses()
        return View(observer.nodes, statuses, dict(zip(observer.nodes, links, strict=True)))
