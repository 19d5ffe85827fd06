"""Bursts of work on keys. Between them nothing is written, so that a stale cache cannot hide behind a write."""

import asyncio

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.workload.jobs import Job
from qkms_chaos.simulation.cluster.workload.sessions import establish_session
from qkms_chaos.simulation.cluster.workload.signing_key import change_signing_key
from qkms_chaos.simulation.cluster.workload.workload import KEYS


async def change_keys(episode: EpisodeContext) -> None:
    """One service rotates, disables, enables, compromises, destroys and creates."""
    workload = episode.run.workload
    rng = episode.rng
    await workload.is_ready.wait()
    at_members = [service for service in workload.services if service.site in episode.cluster.truth.members]
    service = rng.choice((*at_members, workload.services[-1]))

    async def change() -> None:
        for _ in range(rng.randint(1, 6)):
            await (workload.changes.create_key if rng.random() < 0.1 else workload.changes.make_one)(service)
            await asyncio.sleep(rng.choice((0, rng.uniform(0, episode.seconds / 4))))
            if episode.is_over:
                return

    await service.process.spawn(change())


async def change_policy(episode: EpisodeContext) -> None:
    """Denies the services a key, and mostly allows it again."""
    workload = episode.run.workload
    await workload.is_ready.wait()
    await workload.changes.deny([episode.rng.choice(KEYS)])
    if episode.rng.random() < 0.7:
        await asyncio.sleep(episode.seconds * episode.rng.uniform(0.5, 3))
        await workload.changes.deny([])


async def contend(episode: EpisodeContext) -> None:
    """Clients at two sites change and read one key at once."""
    histories = episode.run.workload.histories
    sites = (episode.host.name, episode.rng.choice(episode.cluster.plan.machines))
    await asyncio.gather(*(histories.contend(episode.rng, site, min(episode.seconds, 3)) for site in sites))


async def stage_version(episode: EpisodeContext) -> None:
    """Stages a version, and validates, activates or aborts it."""
    await episode.run.workload.histories.stage(episode.rng)


async def restart_job(episode: EpisodeContext) -> None:
    """Runs a provisioning job again and again, with the same request ids."""
    await episode.run.workload.is_ready.wait()
    job = Job(episode.cluster, episode.rng)
    while not episode.is_over:
        await job.run()
        await asyncio.sleep(episode.rng.uniform(0, episode.seconds / 4))


async def rotate_gradually(episode: EpisodeContext) -> None:
    """An operator rotates and changes a key with a lead time, and interferes with the cluster's steps."""
    await episode.run.workload.is_ready.wait()
    while not episode.is_over:
        await change_signing_key(episode.cluster, episode.rng)
        await asyncio.sleep(10 ** episode.rng.uniform(-1.5, 0.6))


async def open_session(episode: EpisodeContext) -> None:
    """Two services establish a session."""
    await episode.run.workload.is_ready.wait()
    await establish_session(episode.cluster, episode.rng, episode.run.workload.revision)
