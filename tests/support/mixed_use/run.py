"""Runs the walk of one seed in virtual time."""

from importlib import import_module

from mixed_use import access_steps
from mixed_use.lifecycle_steps import compare
from mixed_use.walk import STEPS, STORIES, Walk
from qkms_chaos.simulation.cluster.checks.logs import watch_logs
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.runtime import runtime as runtimes
from qkms_node.api.pipeline import Pipeline
from qkms_node.ledger.clock import rules as clock
from simulations.directed import wait_for_root

EXTENSIONS = 30

for subject in ("use", "transfer", "kmip", "rare"):
    import_module(f"mixed_use.{subject}_steps")


def run(seed, steps, wanted=frozenset()):
    """Returns the served operations, such as `KeyHandlers.GetKey`. A failure shows the last calls.

    With `wanted` operations, the walk has the stories too, and goes on for a while if one has not been served.
    """
    runtime = runtimes.Runtime(seed)
    served = set()
    end = Pipeline._end

    def note_end(pipeline, call, error=None):
        end(pipeline, call, error)
        if call.error is None:
            served.add(call.operation.handler.__qualname__)

    async def main():
        runtime.patch(runtimes, "MAX_SECONDS", 100 * 365 * 86_400)
        runtime.patch(clock, "TICK_MS", 100 * 365 * 86_400_000)  # The hours that it skips are no outage.
        runtime.patch(Pipeline, "_end", note_end)
        sim = Cluster(runtime, Plan(nodes=1, policy="pqc_only", heartbeat_ms=200))
        watch_logs(sim)
        await sim.start()
        await wait_for_root(sim)
        walk = Walk(sim)
        try:
            await access_steps.set_up(walk)
            await _take_steps(walk, steps, STORIES if wanted else ())
            for _ in range(EXTENSIONS):
                if not wanted <= served:
                    await _take_steps(walk, 200, ())
        except Exception as error:
            error.add_note("\n".join((*walk.log, f"seed {seed}")))
            raise

    runtime.run(main)
    assert runtime.first_breach is None, f"seed {seed}: {runtime.first_breach}"
    return served


async def _take_steps(walk, steps, stories):
    chosen = [*stories, *walk.rng.choices(list(STEPS), list(STEPS.values()), k=steps)]
    for number, step in enumerate(walk.rng.sample(chosen, len(chosen))):
        await walk.leave_bounds()
        walk.log.append(f"{number} {step.__name__}")
        await walk.attempt(step(walk))
    for key in list(walk.keys.values()):
        await walk.leave_bounds()
        await compare(walk, key)
