"""Losses beyond the fault budget, and the runbooks that recover from them. The services keep running."""

import asyncio
import io
from contextlib import ExitStack, closing, suppress
from functools import partial

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE
from qkms_chaos.simulation.cluster.episodes.clients import SETTLE_S, seal_node_in_use
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.keys import change_keys
from qkms_chaos.simulation.cluster.episodes.members import add_member
from qkms_chaos.simulation.cluster.episodes.old_majority import return_as_old_majority
from qkms_chaos.simulation.cluster.episodes.sites import CALL_S
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.workload.service import Service
from qkms_client import QkmsError
from qkms_client.backups.backup_file import read_info
from qkms_node.service.disasters import losses


async def save_backup(episode: EpisodeContext) -> None:
    """Saves a backup, if the cluster can."""
    await episode.run.workload.is_ready.wait()
    with suppress(QkmsError):
        await _save(episode)


async def save_to_shares(episode: EpisodeContext) -> None:
    """Saves a backup to the recovery key. Raises QkmsError."""
    await episode.run.workload.is_ready.wait()
    file = io.BytesIO()
    await episode.cluster.operator.save_backup(file.write, timeout=CALL_S)
    episode.run.backups.append(file.getvalue())


async def _save(episode: EpisodeContext) -> None:
    file = io.BytesIO()
    save = episode.cluster.operator.save_backup
    node = episode.rng.choice(episode.cluster.holders).name
    await save(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024, node=node, timeout=CALL_S)
    episode.run.backups.append(file.getvalue())


async def restore(episode: EpisodeContext, empty_s: float = 0.0) -> None:
    """Loses every machine, bootstraps a new cluster, and restores any earlier backup after `empty_s`."""
    cluster = episode.cluster
    rng = episode.rng
    if not episode.run.backups:
        await cluster.retry(partial(_save, episode))
    await _make_changes(episode)
    for host in cluster.hosts.values():
        _lose(host)
    cluster.truth.lose_cluster()
    await asyncio.sleep(rng.uniform(0, episode.seconds))
    cluster.install_initial(await_restore=rng.random() < 0.7)
    if empty_s:
        await asyncio.sleep(empty_s)
    backup = rng.choice(episode.run.backups)
    holders = [host.name for host in cluster.holders]
    history = cluster.truth.latest.history
    shares = episode.run.shares.get(read_info(io.BytesIO(backup)).recovery_set_id, ())
    # The operator's own client has seen the lost revisions, unlike the command line.
    async with cluster.connect(OPERATOR) as operator:

        async def send() -> None:
            if cluster.truth.latest.history == history:
                await operator.restore_backup(
                    io.BytesIO(backup),
                    rng.choice(holders),
                    passphrase=PASSPHRASE,
                    shares=shares,
                    ignore_signature=True,
                )

        await cluster.retry(send)
    cluster.runtime.reach("a backup is restored")


async def restore_twice(episode: EpisodeContext) -> None:
    """Restores twice, so that a service that knows a restored history meets an empty cluster for a while.

    Afterwards it seals the node that the service uses. The service's profile lists only members, because a listed
    machine that never responds would make it probe all nodes again and again.
    """
    cluster = episode.cluster
    workload = episode.run.workload
    roaming = workload.services[-1]
    listed = cluster.plan.machines[: cluster.plan.nodes]
    service = Service(cluster, roaming.database, roaming.site, workload.revision, bound=False, listed=listed)
    uses = service.process.spawn(service.run(pause_s=0.5))
    await restore(episode)
    await cluster.wait_until(lambda: service.client.history == cluster.truth.latest.history, SETTLE_S)
    await restore(episode, empty_s=episode.rng.uniform(5, 25))
    cluster.runtime.reach("a client sees two restores")
    uses.cancel()
    await seal_node_in_use(episode, service)
    await service.process.spawn(service.client.close())


async def continue_alone(episode: EpisodeContext) -> None:
    """Lets one member fall behind, loses all others, continues with that one, and adds machines again.

    In half of the cases, the others first return with their data.
    """
    cluster = episode.cluster
    survivor = episode.host if episode.host in cluster.holders else cluster.holders[0]
    if not await cluster.wait_until(lambda: _can_survive(cluster, survivor), 10.0):
        return
    lost = [host for host in cluster.hosts.values() if host is not survivor]
    returning = [host for host in lost if host in cluster.members] if episode.rng.random() < 0.5 else []
    with ExitStack() as down:
        await _continue_alone(episode, survivor, lost, returning, down)
        if returning:
            await return_as_old_majority(episode, survivor, returning, down.close)
    for host in returning:
        _lose(host)
    cluster.truth.given_up.clear()
    for _ in lost[: episode.rng.randint(0, 3)]:
        await add_member(episode)


async def _continue_alone(
    episode: EpisodeContext, survivor: Host, lost: list[Host], returning: list[Host], down: ExitStack
) -> None:
    """Loses the `lost` machines after changes that the survivor has missed, and has the survivor continue alone.

    Those among them that are `returning` only lose their power, and stay off until `down` is closed.
    """
    cluster = episode.cluster
    with ExitStack() as stack:
        stack.enter_context(cluster.isolate(survivor.name))
        await _make_changes(episode)
        stack.enter_context(survivor.keep_down())
        survivor.lose_power()
        for host in lost:
            if host in returning:
                down.enter_context(host.keep_down())
                host.lose_power()
            else:
                _lose(host)
        history = cluster.truth.latest.history
        cluster.truth.lose_entries()
        await asyncio.sleep(episode.rng.uniform(0, episode.seconds))
        await type_continue_alone(cluster, survivor)
    if not await cluster.wait_until(lambda: cluster.truth.latest.history > history):
        cluster.runtime.breach("recovers", f"{survivor.name} does not continue alone")
    cluster.runtime.reach("a survivor continues alone")


def _can_survive(cluster: Cluster, host: Host) -> bool:
    """True if the member has the services' keys and every root, also after a restart, and is not alone already."""
    if host.node is None or cluster.plan.seal == "peers":
        return False
    base = host.node.base
    is_current = base.store.revision == cluster.truth.latest.revision
    members = set(base.replica.status().configuration.members)
    return (
        is_current
        and members == set(cluster.truth.members) > {host.name}
        and all(host.holds(root) for root in cluster.truth.roots_in_use)
    )


async def type_continue_alone(cluster: Cluster, host: Host) -> None:
    """Runs `qkms-node continue-alone` on a machine whose node is down."""

    async def run() -> None:
        assert host.config is not None
        with closing(losses.open_survivor(host.config)) as survivor:
            losses.continue_alone(host.config, survivor)

    process = cluster.runtime.start_process(host.name)
    await process.spawn(run())
    process.kill()


async def _make_changes(episode: EpisodeContext) -> None:
    """Changes keys and the root, which services use and the disaster then loses."""
    if episode.rng.random() < 0.3:
        with suppress(QkmsError):
            await episode.cluster.operator.rotate_root(timeout=CALL_S)
    await asyncio.gather(change_keys(episode), episode.wait())


def _lose(host: Host) -> None:
    host.config = None
    host.lose_power()
    host.replace_disk()
