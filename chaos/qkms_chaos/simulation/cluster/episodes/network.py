"""Faults between nodes, and between clients and nodes."""

import asyncio
from functools import partial

from qkms_chaos.simulation.cluster.episodes.scene import Scene
from qkms_chaos.simulation.cluster.rpc.call import ClientCall
from qkms_chaos.simulation.cluster.rpc.transport import draw_moment, reset


async def isolate(scene: Scene) -> None:
    """Cuts one site off, with the services at it."""
    with scene.cluster.isolate(scene.host.name):
        await scene.wait()


async def partition(scene: Scene) -> None:
    """Splits the sites in two, or blocks some directions of one site only."""
    rng, name = scene.rng, scene.host.name
    others = [other for other in scene.cluster.hosts if other != name]
    some = rng.sample(others, rng.randint(1, max(1, len(others) - 1)))
    outgoing, incoming = [(name, other) for other in some], [(other, name) for other in some]
    across = [pair for a in (name, *some[1:]) for b in others if b not in some[1:] for pair in ((a, b), (b, a))]
    pairs = rng.choice((across, across, outgoing, incoming, outgoing + incoming))
    scene.say("blocked", " ".join(f"{a}>{b}" for a, b in pairs))
    with scene.cluster.block(pairs):
        await scene.wait()


async def reset_connections(scene: Scene) -> None:
    """Breaks the node's Raft connections again and again, with what is in transit."""
    while not scene.is_over:
        scene.cluster.network.reset(scene.host.name, scene.rng.choice(scene.cluster.plan.machines))
        await asyncio.sleep(scene.rng.uniform(0, 0.5))


async def break_calls(scene: Scene) -> None:
    """Resets calls at all nodes, which cancels their handlers at any await, or loses their responses."""

    def disturb(_: str, call: ClientCall) -> None:
        if scene.rng.random() < 0.4:
            scene.cluster.runtime.agenda.after(draw_moment(scene.rng), partial(reset, call))

    scene.cluster.transport.disturbers.append(disturb)
    await scene.wait()
    scene.cluster.transport.disturbers.remove(disturb)


async def cancel_calls(scene: Scene) -> None:
    """Makes the services cancel their calls of the SDK at any await."""
    services = list(scene.stage.workload.services)
    for service in services:
        service.impatient += 1
    await scene.wait()
    for service in services:
        service.impatient -= 1


async def disturb_kme(kind: str, scene: Scene) -> None:
    """Injects one of the QKD network's faults at the node's site."""
    assert scene.cluster.qkd is not None
    async with scene.cluster.qkd.faults[kind](scene.host.name, scene.rng):
        await scene.wait()


async def lose_collected_key(scene: Scene) -> None:
    """Loses the response to the node's next collection of a QKD key, which its KME then has spent."""
    assert scene.cluster.qkd is not None
    scene.cluster.qkd.lose_next_response(scene.host.name, "collect")
