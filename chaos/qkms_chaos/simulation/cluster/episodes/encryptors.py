"""Encryptors rekey while other episodes go on."""

import asyncio
from contextlib import suppress

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.workload.encryptors import HANG_NOTICED_S
from qkms_node.errors import QkmsError


async def rekey(episode: EpisodeContext) -> None:
    """Draws keys at any node, and has two nodes at once asked for each. Refusals are accepted."""
    cluster = episode.cluster
    rng = episode.rng
    encryptors = episode.run.encryptors
    assert encryptors is not None
    await episode.run.workload.is_ready.wait()

    async def collect(host: Host, master: str, slave: str, key_id: str) -> None:
        with suppress(QkmsError, TimeoutError):
            await encryptors.collect(host, master, slave, key_id)

    for _ in range(4):
        if (
            len(running := [host for host in cluster.holders if host.node and host.name not in encryptors.hung])
            > 1
        ):
            near, far = rng.sample(running, 2)
            master = encryptors.name(near)
            slave = encryptors.name(far, 1)
            beside = [host for host in running if encryptors.name(host, 1) == slave]
            with suppress(QkmsError, TimeoutError):
                for each in (await encryptors.draw(near, master, slave, number=rng.randint(1, 2))).keys:
                    asked = far, rng.choice(beside)
                    await asyncio.gather(*(collect(host, master, slave, each.key.key_id) for host in asked))
        await asyncio.sleep(rng.uniform(0, episode.seconds / 2))


async def rekey_beside_hung_node(episode: EpisodeContext) -> None:
    """Stops a node like SIGSTOP, and rekeys once the others must have noticed. No key may have a share for it."""
    encryptors = episode.run.encryptors
    assert encryptors is not None
    await episode.run.workload.is_ready.wait()
    host = episode.rng.choice(episode.cluster.holders)
    if (process := host.process) is None:
        return
    process.paused = True
    if await episode.cluster.wait_until(lambda: not process.paused, HANG_NOTICED_S):
        return  # another episode has resumed it
    encryptors.hung[host.name] = process
    await rekey(episode)
    del encryptors.hung[host.name]
    process.resume()
