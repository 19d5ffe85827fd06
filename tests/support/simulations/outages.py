"""Outages of simulated nodes, and the state in which the cluster comes to rest afterwards."""

from contextlib import ExitStack, contextmanager

IDLE_S = 2.5
"""Longer than the leader waits before it checks again whether an old root is in use."""


@contextmanager
def killed(sim, *names):
    """Kills these nodes, and restarts them after the block."""
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(sim.hosts[name].keep_down())
            sim.hosts[name].kill()
        yield


@contextmanager
def paused(sim, *names):
    """Stops these nodes during the block, like SIGSTOP."""
    processes = [sim.hosts[name].process for name in names]
    for process in processes:
        process.paused = True
    try:
        yield
    finally:
        for process in processes:
            process.resume()


async def wait_for_rest(sim):
    """Returns the revision and digest of the ledger, once it is idle and the same at all initial members."""

    def read_ledgers():
        nodes = (sim.hosts[name].node for name in sim.plan.machines[: sim.plan.nodes])
        return {node and node.base.store.digest()[1:] for node in nodes}

    def is_at_rest():
        latest = sim.truth.latest
        if sim.leader is None or sim.runtime.now < latest.since + IDLE_S:
            return False
        ledgers = read_ledgers()
        return len(ledgers) == 1 and ledgers.pop()[0] == latest.revision

    assert await sim.wait_until(is_at_rest), read_ledgers()
    return read_ledgers().pop()
