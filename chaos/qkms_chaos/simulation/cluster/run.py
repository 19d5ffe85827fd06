"""One run of the whole cluster: episodes under the general workload, then recovery, then the last checks."""

import asyncio
import hashlib
import re
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, replace

from qkms_chaos.simulation.cluster.checks.audit import Audit
from qkms_chaos.simulation.cluster.checks.crossings import Crossings
from qkms_chaos.simulation.cluster.checks.eavesdropper import Eavesdropper
from qkms_chaos.simulation.cluster.checks.effects import Effects
from qkms_chaos.simulation.cluster.checks.envelopes import Envelopes
from qkms_chaos.simulation.cluster.checks.frames import Frames
from qkms_chaos.simulation.cluster.checks.graces import Graces
from qkms_chaos.simulation.cluster.checks.grades import Grades
from qkms_chaos.simulation.cluster.checks.lead_times import LeadTimes
from qkms_chaos.simulation.cluster.checks.logs import watch_logs
from qkms_chaos.simulation.cluster.checks.recovery import Recovery
from qkms_chaos.simulation.cluster.checks.removed_cas import RemovedCas
from qkms_chaos.simulation.cluster.checks.sealing import Sealing
from qkms_chaos.simulation.cluster.checks.secrecy import Secrecy
from qkms_chaos.simulation.cluster.checks.shares import Shares
from qkms_chaos.simulation.cluster.checks.sites import SiteChecks
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.episodes import revocations
from qkms_chaos.simulation.cluster.episodes.budget import FaultBudget
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext, RunContext
from qkms_chaos.simulation.cluster.episodes.operators import keep_unsealed
from qkms_chaos.simulation.cluster.episodes.partners import name_partner
from qkms_chaos.simulation.cluster.episodes.schedule import (
    KINDS,
    LEADER,
    Episode,
    add_copy,
    add_disasters,
    add_encryptors,
    add_failover,
    add_late_change,
    add_lead_times,
    add_lost_minority,
    add_nearby,
    add_recovery_keys,
    add_revocations,
    add_token_faults,
    add_witness_faults,
    draw_episodes,
)
from qkms_chaos.simulation.cluster.episodes.sites import keep_roots_reachable
from qkms_chaos.simulation.cluster.episodes.witnesses import keep_a_leader
from qkms_chaos.simulation.cluster.plan import Plan, draw_plan
from qkms_chaos.simulation.cluster.runtime.runtime import Breach, Event, Runtime, describe_exception
from qkms_chaos.simulation.cluster.vendors import trust_vendors
from qkms_chaos.simulation.cluster.workload.encryptors import Encryptors, serve_encryptors
from qkms_chaos.simulation.cluster.workload.workload import Workload
from qkms_client import QkmsError
from qkms_client.transport import sender
from qkms_node.config.node import Config

AFTERMATH_S = 2.5
"""How long the services go on after the last episode."""
LONGEST_S = 900.0
_HASHES = re.compile("[0-9a-f]{16,}")
"""Hashes are left out of the timeline's digest: some depend on keys from OpenSSL, which differ between runs."""


@dataclass(frozen=True)
class Task:
    """Parameters of a run. `only`: the numbers of the episodes to play; None for all."""

    seed: int
    only: tuple[int, ...] | None = None


@dataclass(frozen=True)
class Outcome:
    """Result of a run. `recovered_in_s`: from the last episode's end. `digest`: of the whole timeline."""

    task: Task
    plan: Plan
    episodes: list[Episode]
    breach: Breach | None
    seconds: float
    recovered_in_s: float
    reached: Counter[str]
    digest: str
    timeline: list[Event]


class Checks:
    """The invariants that need no workload. Create them before the cluster starts."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        watch_logs(cluster)
        envelopes = Envelopes(cluster.runtime)
        self._eavesdropper = Eavesdropper(cluster, envelopes)
        self._grades = Grades(cluster, envelopes)
        self._sites = SiteChecks(cluster, envelopes)
        for check in (Sealing, Audit, LeadTimes, Graces, Crossings, Frames):
            check(cluster)  # it registers itself with the cluster
        self._secrecy = Secrecy(cluster)
        self.effects = Effects(cluster)
        self.recovery = Recovery(cluster)
        self.removed_cas = RemovedCas(cluster)

    def finish(self) -> None:
        """Runs the checks that look back at the whole run."""
        self._eavesdropper.attack()
        self._grades.finish()
        self._sites.finish()
        self._secrecy.search()
        if self._cluster.qkd is not None:
            self._cluster.qkd.check()


def draw(runtime: Runtime) -> tuple[Plan, list[Episode]]:
    """Returns what the runtime's seed decides in advance."""
    plan = replace(draw_plan(runtime.make_rng("plan")), logins=runtime.make_rng("logins").random() < 0.25)
    plan = replace(plan, qkd=replace(plan.qkd, extensions=runtime.make_rng("extensions").random() < 0.5))
    plan = replace(plan, crypto_port=runtime.make_rng("crypto port").random() < 0.7)
    episodes = draw_episodes(runtime.make_rng("episodes"), plan)
    episodes = add_disasters(runtime.make_rng("disasters"), plan, episodes)
    episodes = add_revocations(runtime.make_rng("revocations"), episodes)
    episodes = add_lead_times(runtime.make_rng("lead times"), episodes)
    episodes = add_token_faults(runtime.make_rng("tokens"), plan, episodes)
    episodes = add_failover(runtime.make_rng("failover"), episodes)
    episodes = add_recovery_keys(runtime.make_rng("recovery keys"), plan, episodes)
    episodes = add_witness_faults(runtime.make_rng("witnesses"), plan, episodes)
    episodes = add_lost_minority(runtime.make_rng("minority"), episodes)
    episodes = add_encryptors(runtime.make_rng("encryptors"), plan, episodes)
    episodes = add_copy(runtime.make_rng("copies"), plan, episodes)
    episodes = add_late_change(runtime.make_rng("late changes"), episodes)
    episodes = add_nearby(runtime.make_rng("slow disks"), episodes, "slow-disks", lead_s=3, lasts_s=(4, 12))
    rng = runtime.make_rng("revoked principal")
    episodes = add_nearby(rng, episodes, "revoke-principal", lead_s=1, lasts_s=(0, 2))
    return plan, add_nearby(rng, episodes, "replace-ca", lead_s=2, lasts_s=(0, 3)) if plan.logins else episodes


def run(task: Task, *, trace: bool = False) -> Outcome:
    """Runs to the end, or to the first breach. Keeps the timeline if `trace`."""
    runtime = Runtime(task.seed)
    plan, drawn = draw(runtime)
    episodes = [episode for episode in drawn if task.only is None or episode.number in task.only]
    has_vendors = any(episode.kind in revocations.KINDS for episode in drawn)
    has_encryptors = any(episode.kind == "rekey" for episode in drawn)
    has_partner = any(episode.kind == "share-key" for episode in drawn)
    recovered_in_s = 0.0

    def configure(config: Config) -> Config:
        config = trust_vendors(config) if has_vendors else config
        config = name_partner(plan, config) if has_partner else config
        return serve_encryptors(plan, config) if has_encryptors else config

    async def main() -> None:
        nonlocal recovered_in_s
        runtime.patch(sender, "MIN_RESPONSES", 1)  # a client makes only a few changes in a run
        try:
            async with asyncio.timeout(LONGEST_S):
                recovered_in_s = await _simulate(Cluster(runtime, plan, configure), episodes, stack)
        except TimeoutError:
            runtime.breach("recovers", f"the run has not ended after {LONGEST_S:g} s")
        except QkmsError as error:
            runtime.breach("recovers", f"an operator's call never succeeds: {error}")
        except Exception as error:
            runtime.breach("no-crash", f"a client raised {describe_exception(error)}")

    with ExitStack() as stack:
        runtime.run(main)
    digest = hashlib.sha256(_HASHES.sub("", repr(runtime.timeline)).encode()).hexdigest()[:12]
    seconds = runtime.timeline[-1][0]
    timeline = runtime.timeline if trace else []
    return Outcome(
        task, plan, episodes, runtime.first_breach, seconds, recovered_in_s, runtime.reached, digest, timeline
    )


async def _simulate(cluster: Cluster, episodes: list[Episode], stack: ExitStack) -> float:
    runtime = cluster.runtime
    checks = Checks(cluster)
    workload = Workload(cluster, stack)
    shared = RunContext(cluster, workload, FaultBudget(cluster), encryptors := Encryptors(cluster))
    Shares(cluster, shared.shares)
    await cluster.start()
    operators = [
        asyncio.create_task(keep(shared)) for keep in (keep_unsealed, keep_roots_reachable, keep_a_leader)
    ]
    await asyncio.gather(workload.start(), _play_phases(shared, episodes))
    runtime.trace("world", "the episodes are over")
    healed = runtime.now
    await asyncio.sleep(AFTERMATH_S)
    await workload.stop()
    await checks.recovery.wait()
    recovered_in_s = runtime.now - healed
    checks.effects.check_root()
    await checks.recovery.rotate()
    await workload.check()
    await checks.recovery.verify()
    await encryptors.steal()
    await checks.removed_cas.attack()
    checks.finish()
    for task in operators:
        task.cancel()
    return recovered_in_s


async def _play_phases(shared: RunContext, episodes: list[Episode]) -> None:
    for phase in sorted({episode.phase for episode in episodes}):
        if phase:
            await shared.workload.is_ready.wait()
        await asyncio.gather(*(_play(shared, episode) for episode in episodes if episode.phase == phase))


async def _play(shared: RunContext, episode: Episode) -> None:
    cluster = shared.cluster
    runtime = shared.cluster.runtime
    await asyncio.sleep(episode.start)
    members = cluster.members
    host = (episode.member == LEADER and cluster.leader) or members[episode.member % len(members)]
    runtime.trace("world", f"episode {episode.number} begins", f"{episode.kind} {host.name}")
    context = EpisodeContext(shared, host, episode.seconds, runtime.make_rng(f"episode {episode.number}"))
    await KINDS[episode.kind][1](context)
    runtime.trace("world", f"episode {episode.number} ends", f"{episode.kind} {host.name}")
