"""Directed cases: tests that steer a whole simulated cluster, while its invariants are checked."""

import asyncio
import inspect
from functools import wraps

import pytest

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.run import Checks
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime


def simulated(*, seed=0, configure=lambda config: config, ready=True, **settings):
    """Runs `async def test(sim, ...)` in virtual time, with a started `Cluster` of `Plan(**settings)`.

    With `ready`, every member holds the root when the test begins. A parameter `plan` of the test, a dict, adds
    to the settings. If the test fails, pytest shows the timeline.
    """

    def decorate(test):
        @wraps(test)
        def run(**fixtures):
            runtime = Runtime(seed)

            async def main():
                sim = Cluster(runtime, Plan(**settings | fixtures.get("plan", {})), configure)
                checks = Checks(sim)
                await sim.start()
                if ready:
                    await wait_for_root(sim)
                await test(sim, **fixtures)
                checks.finish()

            try:
                runtime.run(main)
            finally:
                print(
                    *(f"{time:9.3f} {who} {what} {more}" for time, who, what, more in runtime.timeline), sep="\n"
                )
            if runtime.first_breach is not None:
                pytest.fail(str(runtime.first_breach))

        del run.__wrapped__  # pytest would take it for a coroutine
        run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
        return run

    return decorate


async def wait_for_root(sim, epoch=1):
    """Returns when every member but the witnesses holds the active root, and its epoch is at least `epoch`."""

    def is_held():
        root = sim.truth.roots.get(sim.truth.active_epoch)
        return root and root.epoch >= epoch and all(root.epoch == read_epoch(host) for host in sim.holders)

    def read_epoch(host):
        if host.node is None:
            return 0
        with host.node.base.store.view() as state:
            return state.active_epoch if host.node.base.holds_root(state) else 0

    for host in sim.holders if sim.plan.seal == "typed passphrase" else ():
        await sim.retry(lambda host=host: sim.unseal(host.name))
    assert await sim.wait_until(is_held), f"the members do not all hold an epoch from {epoch} on"
    await asyncio.sleep(0.5)  # until the SDK can see it at every node


def list_followers(sim):
    """The names of the members that do not lead."""
    return [host.name for host in sim.members if host is not sim.leader]
