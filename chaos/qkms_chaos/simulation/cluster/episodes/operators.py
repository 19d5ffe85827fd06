"""What operators do to the cluster, with the SDK and within the manual's rules."""

import asyncio
from contextlib import suppress
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.episodes.scene import Scene, Stage
from qkms_client import QkmsError

CALL_S = 5.0
UNSEAL_EVERY_S = 0.7


async def rotate_root(scene: Scene) -> None:
    """Requests a new root epoch, or several in a row."""
    for _ in range(scene.rng.choice((1, 1, 2, 3))):
        with suppress(QkmsError):
            await scene.cluster.operator.rotate_root(timeout=CALL_S)
        await asyncio.sleep(scene.rng.uniform(0, scene.seconds / 2))


async def set_recovery_key(scene: Scene) -> None:
    """Creates the recovery key, to which every later epoch must be wrapped before its activation."""
    with suppress(QkmsError):
        await scene.cluster.operator.init_recovery(3, 2, timeout=CALL_S)


async def transfer_leadership(scene: Scene) -> None:
    """Asks for this node, or any other, to lead."""
    with suppress(QkmsError):
        await scene.cluster.operator.transfer_leadership(scene.rng.choice((scene.host.name, None)), timeout=CALL_S)


async def add_member(scene: Scene) -> None:
    """Adds a free machine as a learner, and mostly promotes it."""
    cluster, operator, busy = scene.cluster, scene.cluster.operator, scene.stage.busy
    host = next((host for host in cluster.hosts.values() if host.config is None and host not in busy), None)
    if host is None:
        return
    busy.add(host)
    member = get_member(host.name)
    await cluster.insist(partial(operator.add_member, host.name, member.raft_address, member.rpc_address))
    host.replace_disk()
    cluster.install(host.name, cluster.truth.members, joining=True)
    if scene.rng.random() < 0.8:
        await asyncio.sleep(scene.rng.uniform(0, scene.seconds))
        await cluster.insist(partial(operator.promote_member, host.name, request_id=uuid4()))
        cluster.runtime.reach("a member is promoted")
    busy.remove(host)


async def remove_member(scene: Scene) -> None:
    """Removes the member, lets it run for a while, and frees its machine."""
    cluster, host, busy = scene.cluster, scene.host, scene.stage.busy
    if host in busy or any(member.is_newcomer for member in cluster.members):
        return
    with scene.tolerance.doom(host) as allowed:
        if not allowed:
            return
        busy.add(host)
        await cluster.insist(partial(cluster.operator.remove_member, host.name, request_id=uuid4()))
        await cluster.wait_until(lambda: _is_out(scene))
    cluster.runtime.reach("a member is removed")
    await scene.wait()
    host.config = None
    host.kill()
    busy.remove(host)


def _is_out(scene: Scene) -> bool:
    """True if no running member still counts on this node's vote."""
    nodes = [host.node for host in scene.cluster.members]
    return all(node and scene.host.name not in node.base.replica.status().configuration.members for node in nodes)


async def seal(scene: Scene) -> None:
    """Seals the node for a while. Before that, impatient operators may seal and unseal it all at once."""
    cluster, host, rng = scene.cluster, scene.host, scene.rng

    async def call(seals: bool, delay_s: float, timeout_s: float) -> None:
        await asyncio.sleep(delay_s)
        with suppress(QkmsError):
            await (
                cluster.operator.seal(host.name, timeout=timeout_s)
                if seals
                else cluster.unseal(host.name, timeout_s)
            )

    with scene.tolerance.endanger(host) as allowed:
        if not allowed:
            return
        scene.stage.kept_sealed[host] += 1
        while not scene.is_over and rng.random() < 0.85:
            within_s = 10 ** rng.uniform(-2.5, -0.3)
            calls = [
                call(rng.random() < 0.5, rng.uniform(0, within_s), rng.choice((0.03, 0.1, CALL_S))) for _ in "abc"
            ]
            await asyncio.gather(*calls)
            await asyncio.sleep(0.4)
        await call(True, 0, CALL_S)
        await scene.wait()
        scene.stage.kept_sealed[host] -= 1


async def keep_unsealed(stage: Stage) -> None:
    """Unseals every node that is not meant to be sealed, for ever."""

    async def unseal(name: str) -> None:
        with suppress(QkmsError):
            await stage.cluster.unseal(name, UNSEAL_EVERY_S)

    while True:
        hosts = [host for host in stage.cluster.hosts.values() if host.is_sealed and not stage.kept_sealed[host]]
        await asyncio.gather(asyncio.sleep(UNSEAL_EVERY_S), *(unseal(host.name) for host in hosts))
