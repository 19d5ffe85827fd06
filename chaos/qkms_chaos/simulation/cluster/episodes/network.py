"""Faults between nodes, and between clients and nodes."""

import asyncio
from functools import partial

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.rpc.call import ClientCall
from qkms_chaos.simulation.cluster.rpc.transport import draw_moment, reset


async def isolate(episode: EpisodeContext) -> None:
    """Cuts one node off, with the services at it."""
    with episode.cluster.isolate(episode.host.name):
        await episode.wait()


async def partition(episode: EpisodeContext) -> None:
    """Splits the machines in two, or blocks some directions of one only."""
    rng = episode.rng
    name = episode.host.name
    others = [other for other in episode.cluster.hosts if other != name]
    some = rng.sample(others, rng.randint(1, max(1, len(others) - 1)))
    outgoing = [(name, other) for other in some]
    incoming = [(other, name) for other in some]
    across = [pair for a in (name, *some[1:]) for b in others if b not in some[1:] for pair in ((a, b), (b, a))]
    pairs = rng.choice((across, across, outgoing, incoming, outgoing + incoming))
    episode.trace("blocked", " ".join(f"{a}>{b}" for a, b in pairs))
    with episode.cluster.block(pairs):
        await episode.wait()


async def reset_connections(episode: EpisodeContext) -> None:
    """Breaks the node's Raft connections again and again, with what is in transit."""
    while not episode.is_over:
        episode.cluster.network.reset(episode.host.name, episode.rng.choice(episode.cluster.plan.machines))
        await asyncio.sleep(episode.rng.uniform(0, 0.5))


async def break_calls(episode: EpisodeContext) -> None:
    """Resets calls at all nodes, which cancels their handlers at any await, or loses their responses."""

    def disturb(_: str, call: ClientCall) -> None:
        if episode.rng.random() < 0.4:
            episode.cluster.runtime.agenda.after(draw_moment(episode.rng), partial(reset, call))

    episode.cluster.transport.disturbers.append(disturb)
    await episode.wait()
    episode.cluster.transport.disturbers.remove(disturb)


async def cancel_calls(episode: EpisodeContext) -> None:
    """Makes the services cancel their calls of the SDK at any await."""
    services = list(episode.run.workload.services)
    for service in services:
        service.cancelling += 1
    await episode.wait()
    for service in services:
        service.cancelling -= 1


async def disturb_kme(kind: str, episode: EpisodeContext) -> None:
    """Injects one of the QKD network's faults at the node's site."""
    assert episode.cluster.qkd is not None
    async with episode.cluster.qkd.faults[kind](episode.host.name, episode.rng):
        await episode.wait()


async def lose_collected_key(episode: EpisodeContext) -> None:
    """Loses the response to the node's next collection of a QKD key, which its KME then has spent."""
    assert episode.cluster.qkd is not None
    episode.cluster.qkd.lose_next_response(episode.host.name, "collect")
