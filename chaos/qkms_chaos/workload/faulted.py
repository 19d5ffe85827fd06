"""Runs a load under a schedule of faults, then heals the cluster and reads every node.

Clients and faults run in parallel. Keys are created before the first fault, and every fault ends before the final
reads. These are ordinary operations of the history, so the final state is checked as well.
"""

import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from qkms_chaos.checking.history import CHANGES, Op, Outcome, Recorder
from qkms_chaos.faults.awaiting import NOTICED_S, POLL_S, RootSample
from qkms_chaos.faults.nemesis import Happened, Nemesis
from qkms_chaos.faults.schedule import Step
from qkms_chaos.workload.clients import create_keys, read_final_state, run_clients, watchers_of
from qkms_chaos.workload.event_loop import run_and_drain
from qkms_chaos.workload.load import Load
from qkms_chaos.workload.records import RootStep, find_unsettled_epochs, read_records, root_steps
from qkms_chaos.workload.selection import SelectionRotator
from qkms_chaos.workload.watching import Watcher, begin_all, finish_all
from qkms_client import load_profile
from qkms_client.types import Grade, NodeStatus
from qkms_dev.cluster.waits import NotYet, OnProgress, WaitExpired, wait_for
from qkms_dev.cluster.world import World, world_of

HEAL_TIMEOUT_S = 60.0
LAST_KEY = "last"
"""Created after the load, as a last event for the watches."""
LOST = '"event": "consensus.disconnected"'


@dataclass
class FaultedRun:
    """The operations, faults and final state of a run. Times are monotonic."""

    ops: list[Op] = field(default_factory=list)
    happened: list[Happened] = field(default_factory=list)
    begun: float = 0.0
    healed: float = 0.0
    agreed: float = 0.0
    ended: float = 0.0
    statuses: dict[str, NodeStatus] = field(default_factory=dict)
    first_term: int = 0
    """The highest term before the load."""
    disagreement: str = ""
    """The reason why the healed nodes did not reach the same state; empty if they did."""
    selection_rounds: int = 0
    selection_rotations: dict[str, int] = field(default_factory=dict)
    """How often each key of `Load.selected` was rotated in those rounds."""
    root_samples: list[RootSample] = field(default_factory=list)
    """What the schedule's steps AwaitRoot and AwaitRefusal saw."""
    root_steps: list[RootStep] = field(default_factory=list)
    """Set only for runs that follow the root, as are the fields below."""
    routes_lost: int = 0
    """How often nodes lost a connection to another node during the load, according to their logs."""
    without_qkd: str = ""
    """The reason why the root has no QKD at the end; empty if it has."""


def run_faulted(
    world: World,
    nemesis: Nemesis,
    steps: Sequence[Step],
    seconds: float,
    load: Load,
    recorder: Recorder,
    on_progress: OnProgress,
    follow_root: bool = False,
) -> FaultedRun:
    """Runs the load for `seconds`, and until every fault that begins within them has been injected.

    Raises ProcessDied, QkmsError, and WaitExpired when a node does not come back. `follow_root`: waits at the end
    for a root with QKD on every node, and records the steps of the root and the lost routes between nodes, which
    also need QKD keys.
    """
    run = FaultedRun()
    profile = replace(load_profile(world.cluster.layout.service_profile("payments")), pin_endpoints=True)
    run_and_drain(create_keys(profile, load, recorder))
    rotator = SelectionRotator(profile, load.selected, load.seed) if load.selected else None
    watchers = watchers_of(profile, load, recorder)
    lost_before = _routes_lost(world) if follow_root else 0
    run.first_term = max(status.term for status in world.observer.statuses().values())
    run.begun = time.monotonic()
    on_progress(f"{load.roaming} clients of the cluster and {load.bound} of each node, for {seconds:g} s")
    failure: list[BaseException] = []

    def disturb() -> None:
        try:
            nemesis.run([step for step in steps if step.at_s < seconds], lambda: _wait_served(recorder, load))
        except BaseException as error:
            failure.append(error)

    faults = threading.Thread(target=disturb, name="nemesis", daemon=True)
    faults.start()
    if rotator is not None:
        rotator.start()
    try:
        run_and_drain(run_clients(profile, load, watchers, recorder, seconds, faults.is_alive))
    finally:
        nemesis.stop()
        faults.join()
        if rotator is not None:
            rotator.stop()
    if failure:
        raise failure[0]
    nemesis.heal()
    run.healed = time.monotonic()
    # Includes nodes that joined meanwhile, and excludes removed ones.
    with world_of(world.cluster) as now:
        run.disagreement = now.observer.disagreement(HEAL_TIMEOUT_S)
        run.agreed = time.monotonic()
        if rotator is not None and not run.disagreement:
            run.selection_rounds, run.selection_rotations = rotator.finish()
        if follow_root:
            _follow_the_root(now, run)
            run.routes_lost = _routes_lost(world) - lost_before
        at = {node: world.cluster.network.rpc(node) for node in now.observer.serving_nodes}
        run_and_drain(read_final_state(replace(profile, pin_endpoints=True, endpoints=at), load, recorder))
        if not run.disagreement:
            _read_the_records(now, at, watchers, recorder)
        run.statuses = now.observer.statuses()
    run.ended = time.monotonic()
    run.ops = recorder.ops
    run.happened = nemesis.happened
    run.root_samples = nemesis.awaiter.samples
    return run


def list_unserved(ops: Iterable[Op], keys: Iterable[str]) -> list[str]:
    """Returns what the operations lack to show that the cluster serves: a write, and a use of each key."""
    done = [op for op in ops if op.outcome is Outcome.OK]
    used = {op.key for op in done if op.call in ("encrypt", "decrypt")}
    missing = [] if any(op.call in CHANGES for op in done) else ["no write was acknowledged"]
    return missing + [f"key {key} was not used" for key in keys if key not in used]


def _wait_served(recorder: Recorder, load: Load) -> None:
    """Gives the clients of a slow machine the time to show that the cluster serves from now on."""
    since = time.monotonic()

    def probe() -> None:
        if missing := list_unserved((op for op in recorder.ops if op.start >= since), load.keys):
            raise NotYet("; ".join(missing))

    with suppress(WaitExpired):  # the scenario's check names what is missing
        wait_for("the clients to be served", probe, NOTICED_S, POLL_S)


def _follow_the_root(world: World, run: FaultedRun) -> None:
    try:
        world.observer.wait_root(1, Grade.QKD_PQC, timeout_s=HEAL_TIMEOUT_S)
    except WaitExpired as error:
        run.without_qkd = str(error)

    def settled() -> None:
        run.root_steps = root_steps(world)
        if epochs := find_unsettled_epochs(run.root_steps):
            raise NotYet(f"root epoch {min(epochs)} is staged")

    # The root above may be an older one, while the last that was asked for still has time to come.
    with suppress(WaitExpired):  # the scenario's check names what is missing
        wait_for("the last root epoch to be activated", settled, HEAL_TIMEOUT_S, POLL_S)


def _read_the_records(
    world: World, at: Mapping[str, str], watchers: Sequence[Watcher], recorder: Recorder
) -> None:
    """Reads the last events of the watches, each node's audit, and each node's list of members."""
    run_and_drain(begin_all(watchers, at))
    world.payments.create_key(LAST_KEY)
    run_and_drain(finish_all(watchers, LAST_KEY))
    world.observer.wait_agreement()
    read_records(world.operator, world.observer.nodes, recorder)


def _routes_lost(world: World) -> int:
    layout = world.cluster.layout
    return sum(layout.log(node).read_text().count(LOST) for node in world.nodes)
