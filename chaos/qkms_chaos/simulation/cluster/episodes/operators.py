"""What operators do to the cluster, with the SDK and within the manual's rules."""

import asyncio
from contextlib import suppress

from qkms_chaos.simulation.cluster.configuration import write_ca
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext, RunContext
from qkms_chaos.simulation.cluster.episodes.disasters import save_to_shares
from qkms_chaos.simulation.cluster.episodes.members import replace_member
from qkms_chaos.simulation.cluster.episodes.sites import CALL_S
from qkms_chaos.simulation.cluster.pki import create_intermediate
from qkms_client import QkmsError

UNSEAL_EVERY_S = 0.7


async def rotate_root(episode: EpisodeContext) -> None:
    """Requests a new root epoch, or several in a row."""
    for _ in range(episode.rng.choice((1, 1, 2, 3))):
        with suppress(QkmsError):
            await episode.cluster.operator.rotate_root(timeout=CALL_S)
        await asyncio.sleep(episode.rng.uniform(0, episode.seconds / 2))


async def set_recovery_key(episode: EpisodeContext) -> None:
    """Creates or replaces the recovery key. In some cases, the client is first killed during such a call."""
    operator = episode.cluster.operator

    async def init() -> None:
        present = (await operator.get_recovery(timeout=CALL_S)).set_id
        keep = episode.run.keep_shares
        await operator.init_recovery(3, 2, replace=present, node=episode.host.name, keep=keep, timeout=CALL_S)

    if episode.rng.random() < 0.4:
        with suppress(QkmsError, TimeoutError):
            await asyncio.wait_for(init(), 10 ** episode.rng.uniform(-2, 0.3))
        if episode.rng.random() < 0.5:
            return
    with suppress(QkmsError):
        await init()
        await save_to_shares(episode)


async def replace_ca(episode: EpisodeContext) -> None:
    """Gives a signing node a new intermediate CA, and then replaces that node in half of the cases."""
    host = episode.host
    if host.config is None or host.config.ca is None:
        return
    episode.cluster.authorities.append(authority := create_intermediate(host.name))
    write_ca(host.name, authority)
    await episode.wait()
    if episode.rng.random() < 0.5:
        await replace_member(episode)


async def transfer_leadership(episode: EpisodeContext) -> None:
    """Asks for this node, or any other, to lead."""
    with suppress(QkmsError):
        await episode.cluster.operator.transfer_leadership(
            episode.rng.choice((episode.host.name, None)), timeout=CALL_S
        )


async def seal(episode: EpisodeContext) -> None:
    """Seals the node for a while. Before that, impatient operators may seal and unseal it all at once."""
    cluster = episode.cluster
    host = episode.host
    rng = episode.rng

    async def call(seals: bool, delay_s: float, timeout_s: float) -> None:
        await asyncio.sleep(delay_s)
        with suppress(QkmsError):
            await (
                cluster.operator.seal(host.name, timeout=timeout_s)
                if seals
                else cluster.unseal(host.name, timeout_s)
            )

    with episode.budget.reserve_end(host) as allowed:
        if not allowed:
            return
        episode.run.kept_sealed[host] += 1
        while not episode.is_over and rng.random() < 0.85:
            within_s = 10 ** rng.uniform(-2.5, -0.3)
            calls = [
                call(rng.random() < 0.5, rng.uniform(0, within_s), rng.choice((0.03, 0.1, CALL_S))) for _ in "abc"
            ]
            await asyncio.gather(*calls)
            await asyncio.sleep(0.4)
        await call(True, 0, CALL_S)
        await episode.wait()
        episode.run.kept_sealed[host] -= 1


async def keep_unsealed(run: RunContext) -> None:
    """Unseals every node that is not meant to be sealed, for ever."""

    async def unseal(name: str) -> None:
        with suppress(QkmsError):
            await run.cluster.unseal(name, UNSEAL_EVERY_S)

    while True:
        hosts = [host for host in run.cluster.hosts.values() if host.is_sealed and not run.kept_sealed[host]]
        await asyncio.gather(asyncio.sleep(UNSEAL_EVERY_S), *(unseal(host.name) for host in hosts))
