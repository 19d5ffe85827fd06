"""Measures a cluster of three real nodes while thousands of pods log in at once."""

import json
import re
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from itertools import count
from multiprocessing import get_context
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from subprocess import TimeoutExpired

import click
import httpx
from rich.console import Console
from rich.table import Table

from qkms.cli.parameters import Duration
from qkms_chaos.bench.clients.bystanders import Probe, keep_calling
from qkms_chaos.bench.clients.pod_issuer import PodIssuer
from qkms_chaos.bench.clients.pods import PodSettings, Tally, simulate
from qkms_chaos.bench.measure.figures import Latencies, latencies_of
from qkms_chaos.bench.measure.machine import cpu_s, describe, memory, reset_peak
from qkms_client import Client, load_profile
from qkms_dev.cluster.config import placement
from qkms_dev.cluster.driver import Cluster, JoinRefused
from qkms_dev.cluster.failures import FAILURES, exit_with_error
from qkms_dev.cluster.layout import SERVICES, open_layout
from qkms_dev.cluster.logins import list_login_addresses
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import OnProgress
from qkms_dev.cluster.world import World, world_of

PROCESSES = 2
KEY = "bench"
CHANGED_KEY = "changed"
CALM_S = 5.0
"""How long the established clients are measured before the pods start."""
REPORT_S = 10.0

_MUTATION = "mutation"


@dataclass(frozen=True)
class LoginsResult:
    """The result of `bench-logins`.

    CPU time and memory are those of all nodes together, beyond what they used before. They include the first
    calls.

    Attributes:
        logins: The times from the common start until the pods had logged in, or None if none did.
        first_calls: The same until their first call had succeeded.
        slow: How many pods needed more than the SDK's default time limit.
        growth: How much the ledger has grown. It includes the join, but not the established client's mutations.
        join: The error of the node that joined meanwhile, or empty.
    """

    pods: int
    logins: Latencies | None
    first_calls: Latencies | None
    slow: int
    failed_attempts: dict[str, int]
    before: dict[str, Probe]
    during: dict[str, Probe]
    elections: int
    growth: dict[str, int]
    cpu_ms_per_pod: float
    generator_ms_per_pod: float
    peak_growth_bytes: int
    key_fetches: int
    join: str
    join_s: float
    machine: dict[str, str]


@click.command("bench-logins")
@click.option(
    "--pods", type=click.IntRange(10, 15_000), default=10_000, show_default=True, help="Number of simulated pods."
)
@click.option("--vault", is_flag=True, help="Log in through Vault's API, with the back-off of Vault Agent.")
@click.option(
    "--seconds", type=Duration(1, 3_000), default=600.0, show_default=True, help="Time after which pods give up."
)
@click.option("--json", "as_json", is_flag=True, help="Print the figures as JSON; progress goes to stderr.")
def bench_logins_command(pods: int, vault: bool, seconds: float, as_json: bool) -> None:
    """Measure a cluster of three nodes while pods log in at once.

    Each simulated pod has its own token, key and connections, and encrypts once. Meanwhile established clients
    keep calling, and a node joins.

    \b
    example:  qkms-chaos bench-logins --pods 1000
    """
    progress = Console(stderr=True)
    try:
        with tempfile.TemporaryDirectory(prefix="qkms-bench-") as folder:
            result = bench_logins(Path(folder) / "cluster", pods, vault, seconds, progress.print)
    except FAILURES as error:
        exit_with_error(progress, error)
    if as_json:
        click.echo(json.dumps(asdict(result), indent=2))
    else:
        _show(result)


def bench_logins(folder: Path, pods: int, vault: bool, limit_s: float, on_progress: OnProgress) -> LoginsResult:
    """Runs the benchmark on a new cluster in `folder`."""
    machine = describe()
    layout = open_layout(folder, services=(*SERVICES, "billing"), spares=1)  # the name of all pods
    metrics = f"{HOST}:{free_ports(1)[0]}"
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(layout, None, {layout.nodes[0]: {"metrics": {"listen": metrics}}}))
        cluster.start(on_progress)
        world = stack.enter_context(world_of(cluster))
        issuer = PodIssuer(cluster.authority)
        stack.enter_context(issuer.serve())
        world.observer.wait_root(1)
        calls = _list_calls(world, stack)
        issuer.register(world.operator)

        on_progress(f"preparing {pods:,} pods")
        tokens = list(map(issuer.sign_token, range(pods)))
        profile = load_profile(layout.service_profile("payments"))
        vaults = [f"{HOST}:{layout.node_ports[node].vault}" for node in layout.nodes]
        plan = PodSettings(
            tokens, vault, vaults if vault else list_login_addresses(cluster), profile, KEY, limit_s
        )
        pipes, generators = stack.enter_context(_start_generators(plan))
        join = _invite(world)
        pids = [cluster.member(node).pid for node in layout.nodes]
        with keep_calling(calls) as before:
            nodes_s = sum(map(cpu_s, pids))
            time.sleep(CALM_S)
            calm_cores = (sum(map(cpu_s, pids)) - nodes_s) / CALM_S

        on_progress("starting them")
        for pid in pids:
            reset_peak(pid)
        resident = sum(memory(pid).resident_bytes for pid in pids)
        term = _read_term(world)
        sizes = _read_sizes(world, metrics)
        nodes_s = sum(map(cpu_s, pids))
        generators_s = sum(map(cpu_s, generators))
        begun = time.monotonic()
        with keep_calling(calls) as during:
            for pipe in pipes:
                pipe.send(None)
            problem = join()
            join_s = time.monotonic() - begun
            tallies = [_await_tally(pipe, begun, on_progress) for pipe in pipes]
        nodes_s = sum(map(cpu_s, pids)) - nodes_s - calm_cores * (time.monotonic() - begun)
        generators_s = sum(map(cpu_s, generators)) - generators_s
        growth = {name: size - sizes[name] for name, size in _read_sizes(world, metrics).items()}
        for name in ("revisions", "requests"):
            growth[name] -= during[_MUTATION].latencies.count - during[_MUTATION].failed

        logins = [each for tally in tallies for each in tally.logins_s]
        first_calls = [each for tally in tallies for each in tally.calls_s]
        return LoginsResult(
            pods,
            latencies_of(logins) if logins else None,
            latencies_of(first_calls) if first_calls else None,
            pods - sum(each <= profile.timeout_s for each in first_calls),
            dict(sum((tally.failures for tally in tallies), Counter[str]()).most_common()),
            before,
            during,
            _read_term(world) - term,
            growth,
            nodes_s / pods * 1000,
            generators_s / pods * 1000,
            sum(memory(pid).peak_bytes for pid in pids) - resident,
            issuer.fetches,
            problem,
            join_s,
            machine,
        )


def _list_calls(world: World, stack: ExitStack) -> dict[str, Callable[[], object]]:
    """Each node has a client of its own, so that no failover hides a stall."""
    for key in (KEY, CHANGED_KEY):
        world.payments.create_key(key)
    numbers = count()
    profile = load_profile(world.cluster.layout.service_profile("payments"))
    calls: dict[str, Callable[[], object]] = {}
    for node, address in profile.endpoints.items():
        client = stack.enter_context(Client(replace(profile, endpoints={node: address}, pin_endpoints=True)))
        calls[f"encrypt at {node}"] = lambda client=client: client.encrypt(KEY, b"data")  # type: ignore[misc]
    calls[_MUTATION] = lambda: world.payments.update_key(CHANGED_KEY, labels={"n": str(next(numbers))})
    for call in calls.values():
        call()
    return calls


@contextmanager
def _start_generators(plan: PodSettings) -> Iterator[tuple[list[Pipe], list[int]]]:
    """Yields their pipes and process ids, once they are ready."""
    spawn = get_context("spawn")
    pipes = []
    pids = []
    with ExitStack() as stack:
        for number in range(PROCESSES):
            ours, theirs = spawn.Pipe()
            share = replace(plan, tokens=plan.tokens[number::PROCESSES])
            process = spawn.Process(target=simulate, args=(share, theirs), daemon=True)
            process.start()
            theirs.close()  # so that reading fails if the process dies
            stack.callback(process.join)
            stack.callback(process.kill)
            pipes.append(ours)
            pids.append(process.pid or 0)
        for pipe in pipes:
            pipe.recv()
        yield pipes, pids


def _await_tally(pipe: Pipe, begun: float, on_progress: OnProgress) -> Tally:
    while not pipe.poll(REPORT_S):
        on_progress(f"pods are still starting after {time.monotonic() - begun:.0f} s")
    tally: Tally = pipe.recv()
    return tally


def _invite(world: World) -> Callable[[], str]:
    """Returns a function that runs `qkms-node join` for a new member, and returns its error."""
    cluster = world.cluster
    layout = world.cluster.layout
    [node] = layout.spare_nodes
    raft = f"{HOST}:{layout.node_ports[node].raft}"
    invitation = world.operator.add_member(node, raft, cluster.network.rpc(node), **placement(layout, node))

    def join() -> str:
        try:
            cluster.join(node, invitation)
        except (JoinRefused, TimeoutExpired) as error:
            return str(error)
        return ""

    return join


def _read_term(world: World) -> int:
    return max(status.term for status in world.observer.statuses().values())


def _read_sizes(world: World, metrics: str) -> dict[str, int]:
    revision = world.observer.wait_agreement().revision
    text = httpx.get(f"http://{metrics}/metrics", trust_env=False).text
    return {
        "revisions": revision,
        "requests": int(float(re.findall(r'qkms_ledger_used\{limit="max_requests"\} (\S+)', text)[0])),
        "certificates": sum(1 for _ in world.operator.list_certificates()),
        "tokens": sum(1 for _ in world.operator.list_tokens()),
    }


def _format(times: Latencies | None, unit: str) -> Sequence[str]:
    if times is None:
        return "0", "", "", ""
    values = times.p50_ms, times.p99_ms, times.max_ms
    return f"{times.count:,}", *(f"{each / (1000 if unit == 's' else 1):,.1f} {unit}" for each in values)


def _show(result: LoginsResult) -> None:
    times = Table(f"{result.pods:,} pods", "count", "p50", "p99", "max", "failed")
    for name, pods in (("logged in", result.logins), ("first call answered", result.first_calls)):
        times.add_row(name, *_format(pods, "s"), f"{result.pods - (pods.count if pods else 0):,}")
    for name in result.before:
        for when, probe in (("before", result.before[name]), ("during", result.during[name])):
            times.add_row(f"{name}, {when}", *_format(probe.latencies, "ms"), f"{probe.failed}")
    rest = Table(show_header=False)
    rest.add_row("pods beyond the SDK's default time limit", f"{result.slow:,}")
    for problem, number in result.failed_attempts.items():
        rest.add_row(f"failed attempts, {problem}", f"{number:,}")
    for name, probe in result.during.items():
        if probe.failed:
            rest.add_row(f"last error, {name}", probe.last_error)
    rest.add_row("elections", f"{result.elections}")
    rest.add_row(
        "growth of the ledger, with the join", ", ".join(f"{n:,} {what}" for what, n in result.growth.items())
    )
    rest.add_row(
        "CPU time per pod", f"nodes {result.cpu_ms_per_pod:.1f} ms, generator {result.generator_ms_per_pod:.1f} ms"
    )
    rest.add_row("additional memory of the nodes, at its peak", f"{result.peak_growth_bytes / 1e6:,.0f} MB")
    rest.add_row("fetches of the issuer's keys", f"{result.key_fetches}")
    rest.add_row(
        "qkms-node join", f"{'failed' if result.join else 'done'} after {result.join_s:.0f} s {result.join}"
    )
    rest.add_row("load average before the run", result.machine["load"])
    Console().print(times, rest)
