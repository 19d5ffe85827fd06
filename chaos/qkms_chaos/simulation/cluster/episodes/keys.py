"""Bursts of work on keys. Between them nothing is written, so that a stale cache cannot hide behind a write."""

import asyncio

from qkms_chaos.simulation.cluster.episodes.scene import Scene
from qkms_chaos.simulation.cluster.workload.sessions import establish_session
from qkms_chaos.simulation.cluster.workload.workload import KEYS


async def change_keys(scene: Scene) -> None:
    """One service rotates, disables, enables, compromises, destroys and creates."""
    workload, rng = scene.stage.workload, scene.rng
    await workload.is_ready.wait()
    at_members = [service for service in workload.services if service.site in scene.cluster.truth.members]
    service = rng.choice((*at_members, workload.services[-1]))

    async def change() -> None:
        for _ in range(rng.randint(1, 6)):
            await (workload.changes.create_key if rng.random() < 0.1 else workload.changes.make_one)(service)
            await asyncio.sleep(rng.choice((0, rng.uniform(0, scene.seconds / 4))))
            if scene.is_over:
                return

    await service.process.spawn(change())


async def change_policy(scene: Scene) -> None:
    """Denies the services a key, and mostly allows it again."""
    workload = scene.stage.workload
    await workload.is_ready.wait()
    await workload.changes.deny([scene.rng.choice(KEYS)])
    if scene.rng.random() < 0.7:
        await asyncio.sleep(scene.seconds * scene.rng.uniform(0.5, 3))
        await workload.changes.deny([])


async def contend(scene: Scene) -> None:
    """Clients at two sites change and read one key at once."""
    histories, sites = (
        scene.stage.workload.histories,
        (scene.host.name, scene.rng.choice(scene.cluster.plan.machines)),
    )
    await asyncio.gather(*(histories.contend(scene.rng, site, min(scene.seconds, 3)) for site in sites))


async def stage_version(scene: Scene) -> None:
    """Stages a version, and validates, activates or aborts it."""
    await scene.stage.workload.histories.stage(scene.rng)


async def open_session(scene: Scene) -> None:
    """Two services establish a session."""
    await scene.stage.workload.is_ready.wait()
    await establish_session(scene.cluster, scene.rng, scene.stage.workload.revision)
