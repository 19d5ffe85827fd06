"""Scenarios on the example topologies: a fibre is cut, or a whole site is lost.

Each checks that writes go on and every key is used during the fault, that a root leaves a site only under a QKD
key, and that it rotates once it has a path.
"""

import random
from collections.abc import Iterator, Sequence
from functools import partial

from qkms_chaos.faults.awaiting import RootSample
from qkms_chaos.faults.kinds import (
    AnyFault,
    AskRoot,
    AwaitLeader,
    AwaitRefusal,
    AwaitRoot,
    CutFibre,
    HealNetwork,
    LoseSite,
    RepairFibre,
    Revive,
)
from qkms_chaos.faults.schedule import Step
from qkms_chaos.scenarios.scenario import FaultPlan, Finding, Scenario
from qkms_chaos.workload.faulted import FaultedRun, list_unserved
from qkms_chaos.workload.load import Load
from qkms_chaos.workload.records import ACTIVATED
from qkms_client.types import Grade
from qkms_qkd.topology import TopologyFile, parse_topology
from qkms_qkd.topology.examples import read_example

TURN_S = 8.0
"""Minimum time for each fibre. A run cuts as many as fit, and at least one."""
LOAD = Load(roaming=3, bound=1)
FAST_SAMPLES = {"node": {"qkd": {"poll_ms": 500}, "root": {"retry_ms": 200}}}
WHOLE_LOG = {"node": {"raft": {"snapshot_after_entries": 10**9}, "root": {"retry_ms": 200}}}
"""No snapshot replaces entries that `check_witnesses` reads."""


def _example(name: str) -> TopologyFile:
    return parse_topology(read_example(name))


def _at(at_s: float, *faults: AnyFault) -> list[Step]:
    return [Step(round(at_s, 2), fault) for fault in faults]


def _cut_fibres(name: str, rng: random.Random, seconds: float, *, detour: bool) -> FaultPlan:
    """Cuts one fibre after another, and asks for a root during each cut."""
    topology = _example(name)
    fibres = rng.sample(topology.fibres, min(len(topology.fibres), max(1, int(seconds / TURN_S))))
    steps = _at(0, AwaitRoot())
    turn = seconds / len(fibres)
    for number, fibre in enumerate(fibres):
        steps += _at((number + 0.1) * turn, CutFibre(*fibre.kmes), AskRoot())
        steps += _at((number + 0.1) * turn, AwaitRoot() if detour else AwaitRefusal())
        steps += _at((number + 0.9) * turn, RepairFibre(*fibre.kmes), *(() if detour else (AwaitRoot(),)))
    return FaultPlan(steps, LOAD, FAST_SAMPLES, follow_root=True, topology=topology)


def _lose_sites(rng: random.Random, seconds: float) -> FaultPlan:
    """Plans a run that loses each site in turn.

    A site that holds roots is lost at a random moment of a root rotation. The witness's site is lost before one.
    """
    topology = _example("witness")
    sites = rng.sample([site.id for site in topology.sites], len(topology.sites))
    steps = _at(0, AwaitRoot())
    turn = seconds / len(sites)
    for number, site in enumerate(sites):
        begin = (number + 0.1) * turn
        end = (number + 0.9) * turn
        loss = _at(begin + rng.uniform(0, 0.3), LoseSite(site), AwaitLeader())
        if topology.list_holders(site):
            steps += [*_at(begin, AskRoot()), *loss, *_at(end, HealNetwork(), Revive(), AwaitRoot())]
        else:
            steps += [*loss, *_at(end, AskRoot(), AwaitRoot(), HealNetwork(), Revive())]
    return FaultPlan(steps, LOAD, WHOLE_LOG, follow_root=True, topology=topology)


def _check_detours(run: FaultedRun) -> Finding:
    breaches = [*_check_paths(run.root_samples), *_check_service(run, str(AwaitRoot()), during_cuts=True)]
    return Finding(breaches, {"roots during a cut": sum(bool(sample.cut) for sample in run.root_samples)})


def _check_waiting(run: FaultedRun) -> Finding:
    breaches = [*_check_paths(run.root_samples), *_check_service(run, str(AwaitRefusal()))]
    cuts = [one.end for one in run.happened if one.text.endswith(" is cut")]
    repairs = [one.begin for one in run.happened if one.text.endswith(" is repaired")]
    breaches += [
        f"root epoch {step.epoch} became active while a site could not be reached"
        for step in run.root_steps
        if step.what == ACTIVATED and any(cut < step.at < end for cut, end in zip(cuts, repairs, strict=False))
    ]
    reasons = [sample.waiting for sample in run.root_samples if sample.waiting]
    return Finding(breaches, {"the root waited for": " | ".join(reasons)})


def _check_losses(run: FaultedRun) -> Finding:
    breaches = [*_check_paths(run.root_samples), *_check_service(run, str(AwaitLeader()))]
    return Finding(breaches, {"root epochs in use": sum(step.what == ACTIVATED for step in run.root_steps)})


def _check_paths(samples: Sequence[RootSample]) -> Iterator[str]:
    """Each new root has grade QKD_PQC, and has left a site only under a QKD key of a fibre that is whole."""
    for sample in samples:
        root = sample.root
        if root.grade is not Grade.QKD_PQC or not any(hop.qkd_key_id for hop in root.path):
            yield f"root epoch {root.epoch} has grade {root.grade} and {len(root.path)} hops"
        for hop in root.path if not sample.waiting else ():
            sites = frozenset((hop.sender_site, hop.receiver_site))
            went = f"root epoch {root.epoch} went from {hop.sender} to {hop.receiver}"
            if len(sites) > 1 and not hop.qkd_key_id:
                yield f"{went} without a QKD key"
            if sites in sample.cut:
                yield f"{went} over the cut fibre"


def _check_service(run: FaultedRun, step: str, *, during_cuts: bool = False) -> Iterator[str]:
    """After each `step` and before the next one, writes are acknowledged and every key is used."""
    for number, (before, one) in enumerate(zip(run.happened, run.happened[1:], strict=False), 1):
        if one.text != step or one.problem or (during_cuts and before.text != str(AskRoot())):
            continue
        until = run.happened[number + 1].begin
        ops = (op for op in run.ops if one.end <= op.start < until)
        when = f"from {one.end - run.begun:.2f} s to {until - run.begun:.2f} s"
        yield from (f"{missing} {when}" for missing in list_unserved(ops, LOAD.keys))


_WAITS = "keys keep working. A new root waits, the leader names the link, and the root comes after the repair."
SCENARIOS = {
    "fibre-cut-ring": Scenario(
        "When a fibre of a ring is cut, keys keep working and the root still rotates, on a path around the cut.",
        partial(_cut_fibres, "ring", detour=True),
        _check_detours,
        seconds=32.0,
    ),
    "fibre-cut-chain": Scenario(
        f"When a fibre of a chain is cut, {_WAITS}", partial(_cut_fibres, "chain", detour=False), _check_waiting
    ),
    "fibre-cut-one-link": Scenario(
        f"When the only fibre is cut, {_WAITS}", partial(_cut_fibres, "one-link", detour=False), _check_waiting
    ),
    "site-loss": Scenario(
        "With two sites and a witness, every key stays usable and writes go on after the loss of any site, also "
        "during a root rotation. The witness never gets a root.",
        _lose_sites,
        _check_losses,
        seconds=30.0,
    ),
}
