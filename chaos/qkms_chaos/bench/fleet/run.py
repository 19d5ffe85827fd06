"""Takes a fleet and its cluster through the events of `bench-services`, and measures each."""

import time
from collections.abc import Collection
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

from qkms_chaos.bench.fleet.health import Course
from qkms_chaos.bench.fleet.nodes import VOTERS, Nodes, open_nodes
from qkms_chaos.bench.fleet.processes import Fleet, open_fleet
from qkms_chaos.bench.fleet.services import Query, Workload
from qkms_chaos.bench.measure.core_shares import Controller, CoreShares
from qkms_chaos.bench.measure.machine import cpu_s, describe
from qkms_dev.cluster.waits import OnProgress

USUAL_EVENTS = ("start", "steady", "restart", "hang")
EVENTS = (*USUAL_EVENTS, "return")
DOWN_S = 30.0
HANG_S = 20.0
IDLE_S = 15.0
AFTERMATH_S = 120.0
"""After a restart, clients go on connecting and measuring for this long."""
RETURN_STEADY_S = 60.0
WARM_UP_PERIODS = 3
"""A fleet runs for so many times `Plan.steady_s` before its cost counts. In their first minutes, the services move
to the crypto port and measure the nodes, which doubles that cost."""
GROWTH_PER_S = 20.0
"""The services that start each second, unless all start at once."""
COUNT_S = 1.0
REPORT_EVERY = 10
"""The number of counts between two lines of progress."""
MAX_LAG_S = 1.0


@dataclass(frozen=True)
class Plan:
    """What to measure.

    Attributes:
        core_share: The part of a core that each node gets.
        events: Some of `EVENTS`. They run in the order of that list.
        steady_s: For how long the steady cost is measured.
        timeout_s: For how long the fleet may be unwell after an event.
    """

    services: int
    core_share: float
    events: Collection[str]
    steady_s: float
    timeout_s: float
    workload: Workload
    learners: int = 0


@dataclass(frozen=True)
class Recovery:
    """How a fleet fared after an event. Times count from the services' start, or from the end of the outage.

    Attributes:
        well_after_s: When the fleet was well, or None if it was not within the time limit.
        served_after_s: When a node had responded to 99% of the services, or None.
        failed_share: The share of the requests that failed in the last ten seconds.
        errors: All requests that failed since the end of the outage, by the name of their error.
    """

    well_after_s: float | None
    served_after_s: float | None
    failed_share: float
    errors: dict[str, int]


@dataclass
class ServicesResult:
    """The result of `bench-services`. Costs are those of all nodes together, and None unless they were measured.

    Attributes:
        recoveries: The outcomes of the events `start`, `restart` and `hang`.
        bytes_per_service: The growth of the nodes' memory until the fleet was first well.
        connect_ms: The nodes' CPU time for each service until then, beyond `empty_cores`.
        return_ms: The same for each service's return after a restart, beyond the steady cost and the nodes' start.
        empty_cores: The nodes' CPU time per second before any service has started.
        idle_cores: The same while the services are connected and watch, but have no users.
        cores: The same in the steady state. The next four figures are of that state too.
        client_cores: The services' own CPU time per second.
        renewed_per_s: The leases that were granted or renewed.
        refused: The requests that failed.
        lost: The watches that ended.
        lag_s: The longest time for which a process of the services was too busy to start a request.
        is_trusted: Whether that lag stayed under a second. Otherwise the services were the bottleneck.
        skipped: The events that did not run, because the fleet was not well even on whole cores.
    """

    services: int
    core_share: float
    client: str
    machine: dict[str, str]
    learners: int = 0
    recoveries: dict[str, Recovery] = field(default_factory=dict)
    bytes_per_service: float | None = None
    connect_ms: float | None = None
    return_ms: float | None = None
    empty_cores: float | None = None
    idle_cores: float | None = None
    cores: float | None = None
    client_cores: float | None = None
    renewed_per_s: float | None = None
    refused: int | None = None
    lost: int | None = None
    lag_s: float = 0.0
    is_trusted: bool = True
    skipped: list[str] = field(default_factory=list)


def bench_services(
    folder: Path, plan: Plan, controller: Controller | None, on_progress: OnProgress
) -> ServicesResult:
    """Runs the benchmark on a new cluster in `folder`. Without a `controller`, the plan must have whole cores."""
    client = "Client" if plan.workload.is_blocking else "AsyncClient"
    result = ServicesResult(plan.services, plan.core_share, client, describe(), plan.learners)
    with ExitStack() as stack:
        shares = stack.enter_context(closing(CoreShares(controller)))
        on_progress(f"preparing {VOTERS + plan.learners} nodes and {plan.services:,} services")
        nodes = stack.enter_context(open_nodes(folder, shares, plan.workload.lease_s, plan.learners))
        fleet = stack.enter_context(open_fleet(nodes.write_profiles(plan.services), plan.workload))
        for number, pid in enumerate(fleet.pipes):
            shares.limit(f"services-{number}", pid, 1.0)  # for the weight, which keeps other programs away
        _Run(plan, nodes, fleet, result, on_progress).run()
    return result


class _Run:
    """Fills in `result`."""

    def __init__(
        self, plan: Plan, nodes: Nodes, fleet: Fleet, result: ServicesResult, on_progress: OnProgress
    ) -> None:
        self._plan = plan
        self._nodes = nodes
        self._fleet = fleet
        self._result = result
        self._on_progress = on_progress
        self._query = Query(time.monotonic())
        self._is_well = False
        self._boot_s = 0.0

    def run(self) -> None:
        self._start()
        if self._is_well and not {"steady", "return"}.isdisjoint(self._plan.events):
            self._follow("warming up", WARM_UP_PERIODS * self._plan.steady_s)
        steps = {"steady": self._measure_steady_cost, "restart": self._restart, "hang": self._hang}
        steps["return"] = self._measure_return
        chosen = [(event, step) for event, step in steps.items() if event in self._plan.events]
        if "steady" in self._plan.events:
            chosen.append(("idle", self._measure_idle_cost))  # It lets the leases expire, so it comes last.
        for event, step in chosen:
            if not (self._is_well or self._result.skipped):
                self._settle("recovering on whole cores")
            if self._is_well:
                step()
            else:
                self._result.skipped.append(event)

    def _start(self) -> None:
        plan, nodes, result = self._plan, self._nodes, self._result
        nodes.limit(plan.core_share)
        rest_s = min(plan.steady_s, IDLE_S)
        used_s = nodes.read_cpu_s()
        time.sleep(rest_s)
        result.empty_cores = (nodes.read_cpu_s() - used_s) / rest_s
        if "return" in plan.events:
            nodes.kill()
            used_s = nodes.read_cpu_s()
            nodes.restart()
            time.sleep(IDLE_S)
            self._boot_s = nodes.read_cpu_s() - used_s - result.empty_cores * IDLE_S

        began, used_s, resident = time.monotonic(), nodes.read_cpu_s(), nodes.read_memory()
        if "start" in plan.events:
            self._fleet.start(0.0)
            self._await_recovery("start")
        else:
            self._fleet.start(plan.services / GROWTH_PER_S)
            self._settle("growing on whole cores", plan.services / GROWTH_PER_S)
        if self._is_well:
            used_s = nodes.read_cpu_s() - used_s - result.empty_cores * (time.monotonic() - began)
            result.connect_ms = used_s / plan.services * 1000
            result.bytes_per_service = (nodes.read_memory() - resident) / plan.services

    def _measure_steady_cost(self) -> None:
        nodes, result = self._nodes, self._result
        began, leases = time.monotonic(), nodes.count_leases()
        nodes_s, services_s = nodes.read_cpu_s(), sum(map(cpu_s, self._fleet.pipes))
        course = self._follow("steady", self._plan.steady_s)
        result.cores = (nodes.read_cpu_s() - nodes_s) / course.seconds
        result.client_cores = (sum(map(cpu_s, self._fleet.pipes)) - services_s) / course.seconds
        elapsed_s = time.monotonic() - began
        result.renewed_per_s = (nodes.count_leases() - leases) / elapsed_s
        result.refused = course.total.failed
        result.lost = course.total.lost_watches

    def _measure_idle_cost(self) -> None:
        self._query = Query(self._query.since, is_resting=True)
        used_s = self._nodes.read_cpu_s()
        course = self._follow("without users", min(self._plan.steady_s, IDLE_S))
        self._result.idle_cores = (self._nodes.read_cpu_s() - used_s) / course.seconds

    def _restart(self) -> None:
        self._nodes.kill()
        self._query = Query(time.monotonic())
        self._follow("all nodes are down", DOWN_S)
        self._nodes.restart()
        self._fleet.count(self._query)  # Discards the lag that the nodes have caused by loading their code.
        self._await_recovery("restart")

    def _measure_return(self) -> None:
        """Compares the two minutes after a restart with a steady minute before it."""
        nodes = self._nodes
        used_s = nodes.read_cpu_s()
        seconds = self._follow("before the return", RETURN_STEADY_S).seconds
        steady_cores = (nodes.read_cpu_s() - used_s) / seconds
        nodes.kill()
        self._query = Query(time.monotonic())
        self._follow("all nodes are down", DOWN_S)
        used_s = nodes.read_cpu_s()
        nodes.restart()
        self._fleet.count(self._query)
        seconds = self._follow("after the return", AFTERMATH_S).seconds
        extra_s = nodes.read_cpu_s() - used_s - steady_cores * seconds - self._boot_s
        self._result.return_ms = extra_s / self._plan.services * 1000

    def _hang(self) -> None:
        self._nodes.pause()
        self._query = Query(time.monotonic())
        self._follow("all nodes hang", HANG_S)
        self._nodes.resume()
        self._await_recovery("hang")

    def _settle(self, title: str, extra_s: float = 0.0) -> None:
        """Lets the fleet get well on whole cores, so that the next event does not inherit an overload."""
        self._nodes.limit(1.0)
        self._follow(title, self._plan.timeout_s + extra_s, until_well=True)
        self._nodes.limit(self._plan.core_share)

    def _await_recovery(self, event: str) -> None:
        course = self._follow(f"after the {event}", self._plan.timeout_s, until_well=True)
        recent = course.recent
        self._result.recoveries[event] = Recovery(
            course.seconds if course.is_well else None,
            course.served_after_s,
            recent.failed / max(1, recent.failed + recent.succeeded),
            dict(course.total.errors.most_common()),
        )
        self._on_progress(f"{event}: {'well' if course.is_well else 'not well'} after {course.seconds:.0f} s")

    def _follow(self, title: str, seconds: float, *, until_well: bool = False) -> Course:
        """Counts the services' requests once a second, and reports the progress."""
        course = Course(self._plan.services)
        began = time.monotonic()
        used_s = self._nodes.read_cpu_s()
        earlier = self._fleet.count(self._query)  # These requests do not belong to this course.
        counts = 0
        while course.seconds < seconds and not (until_well and course.is_well):
            counts += 1
            time.sleep(max(0.0, began + counts * COUNT_S - time.monotonic()))
            course.add(counts * COUNT_S, self._fleet.count(self._query))
            if counts % REPORT_EVERY == 0:
                before_s, used_s = used_s, self._nodes.read_cpu_s()
                cores = (VOTERS + self._plan.learners) * self._nodes.share
                busy = (used_s - before_s) / (REPORT_EVERY * COUNT_S) / cores
                self._report(title, course, busy)
        self._is_well = course.is_well
        self._result.lag_s = max(self._result.lag_s, earlier.lag_s, course.total.lag_s)
        self._result.is_trusted = self._result.lag_s < MAX_LAG_S
        return course

    def _report(self, title: str, course: Course, busy: float) -> None:
        recent = course.recent
        self._on_progress(
            f"{title}, {course.seconds:3.0f} s: {course.served / self._plan.services:4.0%} served, "
            f"{recent.failed} of {recent.failed + recent.succeeded} requests failed, nodes {busy:.0%} busy, "
            f"lag {recent.lag_s:.1f} s"
        )
