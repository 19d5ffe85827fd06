"""The nodes that a survivor has given up return with their data. Checks the invariant `one-cluster`."""

import asyncio
from collections.abc import Callable
from itertools import permutations

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.host import Host

HEARING_S = 2.0


async def return_as_old_majority(
    episode: EpisodeContext, survivor: Host, returning: list[Host], power_on: Callable[[], None]
) -> None:
    """Starts the old nodes, and reports a breach unless they stop while the survivor goes on.

    Some cannot reach the survivor, and must hear of it from a node that can. They can reach each other only after
    that, because a side that hears nothing may rightly serve.
    """
    cluster = episode.cluster
    rng = episode.rng
    names = [host.name for host in returning]
    relays = [name for name in names if name not in cluster.plan.topology.witnesses]
    near = {name for name in names if not relays or rng.random() < 0.5} | set(relays[:1])
    far = [name for name in names if name not in near]
    cluster.truth.given_up.update(names)
    with cluster.block(pair for name in far for pair in ((name, survivor.name), (survivor.name, name))):
        with cluster.block(permutations(far, 2)):
            with cluster.block(permutations(names, 2)):
                power_on()
                await cluster.wait_until(lambda: all(host.node for host in returning), 10.0)
                await asyncio.sleep(HEARING_S)
            await asyncio.sleep(HEARING_S)
        await asyncio.sleep(HEARING_S + 3 * cluster.plan.election_timeout_ms / 1000)
    for host in returning:
        if host.leads or (host.node is not None and host.node.base.serving.serves_keys()):
            cluster.runtime.breach("one-cluster", f"{host.name} still works, although {survivor.name} gave it up")
    if survivor.node is not None and survivor.node.base.supersession.claim is not None:
        cluster.runtime.breach("one-cluster", f"the old nodes have stopped {survivor.name}")
    cluster.runtime.reach("an old majority returns")
