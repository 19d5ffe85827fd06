"""Properties of the schedules of all scenarios, for many seeds."""

import random

import pytest

from qkms_chaos.faults.kinds import KillKme, KmeLies, QuantumFault, Revive, Slow
from qkms_chaos.faults.schedule import Step, decode, encode
from qkms_chaos.scenarios import network, processes, qkd, sites, slowness
from qkms_chaos.scenarios.running import RunRequest, plan_faults

SCENARIOS = {**network.SCENARIOS, **processes.SCENARIOS, **qkd.SCENARIOS, **sites.SCENARIOS, **slowness.SCENARIOS}
SEEDS = 40


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_schedule_is_in_order_and_calls_no_dead_kme(name: str) -> None:
    scenario = SCENARIOS[name]
    for seed in range(SEEDS):
        steps = scenario.plan(random.Random(seed), scenario.seconds).steps
        assert decode(encode(steps)) == steps
        assert [step.at_s for step in steps] == sorted(step.at_s for step in steps)
        dead: set[str] = set()
        for step in steps:
            match step.fault:
                case KillKme(node):
                    dead.add(node)
                case Revive():
                    dead.clear()
                case QuantumFault(one, _, _):
                    assert one not in dead, f"seed {seed}: {step}"
                case KmeLies(node, _):
                    assert node not in dead, f"seed {seed}: {step}"
                case _:
                    pass


def test_random_schedules_omit_faults_that_the_network_cannot_make() -> None:
    def slow(name: str, network: str) -> int:
        order = RunRequest(name, SCENARIOS[name], 2, 600.0, network)
        return sum(isinstance(step.fault, Slow) for step in plan_faults(order).steps)

    assert slow("mixed", "toxiproxy") > 5
    assert slow("mixed", "netns") == 0
    steps = [Step(1.0, Slow(10, 0))]
    replayed = RunRequest("mixed", SCENARIOS["mixed"], 2, 600.0, "netns", steps)
    assert plan_faults(replayed).steps == steps, (
        "explicitly requested faults are kept, and refused when they are carried out"
    )
