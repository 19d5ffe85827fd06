"""One simulation run: faults under load, then healing, then convergence."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from qkms_chaos.simulation.clients import Clients
from qkms_chaos.simulation.faults import HEALED_AT_S, PROFILES, Fault, Profile, plan_faults
from qkms_chaos.simulation.nemesis import Nemesis
from qkms_chaos.simulation.oracles import Violation
from qkms_chaos.simulation.qkms_engine import QkmsNode
from qkms_chaos.simulation.world import MakeNode, TimelineEntry, World, simulated
from qkms_node.consensus.model.settings import Limits

CONVERGED_WITHIN_S = 6.0
WRITE_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class Task:
    """Parameters of a run. `only`: the episodes to run; `steps`: when to stop; None for no restriction."""

    profile: str
    nodes: int
    seed: int
    only: tuple[int, ...] | None = None
    steps: int | None = None


@dataclass(frozen=True)
class Outcome:
    """Result of a run. `healed_in_s`: simulated seconds from healing until every node agreed and took a write."""

    task: Task
    violation: Violation | None
    steps: int
    acknowledged: int
    barriers: int
    healed_in_s: float
    faults: list[Fault]
    timeline: list[TimelineEntry]


@dataclass(frozen=True)
class Engine:
    """The engine of the nodes, and the context that replaces its real environment."""

    make_node: MakeNode
    surroundings: Callable[[World], AbstractContextManager[None]]


REAL = Engine(QkmsNode, simulated)


def run(
    task: Task,
    engine: Engine = REAL,
    profile: Profile | None = None,
    *,
    ignored: frozenset[str] = frozenset(),
    trace: bool = False,
) -> Outcome:
    """Runs to the end, or to the first breach of a rule not in `ignored`. `profile` overrides the task's."""
    profile = profile or PROFILES[task.profile]
    names = tuple(f"node-{number}" for number in range(1, task.nodes + profile.spares + 1))
    initial_members = names[: task.nodes]
    seed = f"{task.profile} {task.nodes} {task.seed}"
    faults = [f for f in plan_faults(profile, names, seed) if task.only is None or f.episode in task.only]
    world = World(seed, names, initial_members, limits_of(profile), engine.make_node, trace=trace, ignored=ignored)
    world.last_step = task.steps
    clients = Clients(world, profile.padding)
    nemesis = Nemesis(world)
    with engine.surroundings(world):
        for node in world.nodes.values():
            node.start()
        clients.plan(0.3, HEALED_AT_S, profile.load)
        nemesis.plan(faults)
        world.run_until(HEALED_AT_S)
        nemesis.heal()
        healed_in_s = _converge(world, clients)
    return Outcome(
        task,
        world.oracles.violation,
        world.oracles.step,
        len(clients.acknowledged),
        clients.barriers,
        healed_in_s,
        faults,
        world.timeline,
    )


def limits_of(profile: Profile) -> Limits:
    """Limits small enough that a run of seconds covers every code path."""
    if profile.small:
        return Limits(
            entry_bytes=300,
            append_bytes=400,
            window_bytes=1_200,
            window_messages=3,
            snapshot_after_entries=10_000,
            segment_bytes=3_000,
            free_floor_bytes=0,
        )
    if profile.snapshots:
        return Limits(
            snapshot_after_entries=15,
            keep_entries=4,
            snapshot_chunk_bytes=500,
            segment_bytes=4_000,
            free_floor_bytes=1_000,
        )
    return Limits(segment_bytes=8_000, free_floor_bytes=0)


def _converge(world: World, clients: Clients) -> float:
    """Returns the seconds until all members agree and each has completed a write and a read."""
    healed_at = world.agenda.now
    until = healed_at + CONVERGED_WITHIN_S
    asked: dict[str, tuple[int, int]] = {}  # member -> (its process, the request)
    while not world.is_over and world.agenda.now < until:
        for name in sorted(world.members()):
            node = world.nodes[name]
            # A process that died does not answer, so ask the next one again.
            if name not in asked or asked[name][0] != node.run:
                asked[name] = node.run, clients.write(node, WRITE_TIMEOUT_S)
                clients.read(node, WRITE_TIMEOUT_S)
        world.run_until(world.agenda.now + 0.1)
        done = all(name in asked and asked[name][1] in clients.acknowledged for name in world.members())
        if done and _agree(world):
            clients.check_kept(world.members())
            return world.agenda.now - healed_at
    if not world.is_over:
        world.oracles.breach("convergence after healing", _state(world))
    return world.agenda.now - healed_at


def _agree(world: World) -> bool:
    members = [world.nodes[name] for name in world.members()]
    states = {(node.commit_index, node.applied_index, node.digest, node.voters, node.learners) for node in members}
    leaders = [node for node in world.nodes.values() if node.running and node.leads]
    return len(states) == 1 and len(leaders) == 1


def _state(world: World) -> str:
    return f"members {' '.join(sorted(world.members()))}; " + ", ".join(
        f"{name} {'leads' if node.leads else 'follows'} term {node.term}, log to {node.entries[-1][1]}, "
        f"commit {node.commit_index}, applied {node.applied_index}"
        for name, node in world.nodes.items()
        if node.running
    )
