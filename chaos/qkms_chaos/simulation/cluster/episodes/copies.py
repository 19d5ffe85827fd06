"""Runs a copy of a member beside the cluster while a service writes. Checks the invariant `copies-do-no-harm`."""

import asyncio
import io
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from functools import partial
from itertools import count
from pathlib import Path
from uuid import uuid4

from msgspec.structs import replace

from qkms.backups.segment_files import FOLDER
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE
from qkms_chaos.simulation.cluster.episodes.clients import SETTLE_S
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.minority import is_whole
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.pki import issue
from qkms_chaos.simulation.system_calls import ROOT
from qkms_client import AsyncClient, Profile, QkmsError
from qkms_client.backups.inventory import take_inventory
from qkms_node.config.backup import BackupSection
from qkms_node.config.node import Config
from qkms_node.consensus.survivor import NotASurvivor
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.marks import read_branch
from qkms_node.service.backups.continuous import PROMISE_S
from qkms_node.service.disasters import failover, losses
from qkms_node.setup.rehearsal import configure_rehearsal

WAYS = ("continue-alone", "late start", "rehearsal", "clone", "stale survivor")
_COPY = "copy"
_PORT = 9291
_CLONE_BACKUP_S = 4.0
"""A clone makes backups this often and keeps only one, so that its retention would soon delete production's."""


async def run_copy(episode: EpisodeContext, way: str = "") -> None:
    """Copies a member in one of the WAYS. It needs a phase to itself."""
    cluster = episode.cluster
    host = episode.host if episode.host in cluster.holders else cluster.holders[0]
    if cluster.plan.seal == "peers" or not await cluster.wait_until(partial(is_whole, episode), SETTLE_S):
        return
    way = way or episode.rng.choice(WAYS)
    episode.trace("a copy is made", way)
    folder = cluster.runtime.folder / "backups"
    shares = await _begin_backups(episode, host, folder)
    async with _keep_writing(cluster, host) as acknowledged:
        if way in ("rehearsal", "clone"):
            await _run_elsewhere(cluster, host, is_clone=way == "clone")
        elif way == "stale survivor":
            await _continue_from_behind(cluster, host)
        else:
            await _run_in_place(cluster, host, is_started_late=way == "late start")
        await cluster.wait_until(partial(is_whole, episode), SETTLE_S)
    stopped = [each.name for each in cluster.members if each.node and each.node.base.supersession.claim]
    lost = [key for key in acknowledged if key not in cluster.truth.latest.keys]
    if stopped or lost:
        cluster.runtime.breach(
            "copies-do-no-harm", f"production lacks the keys {lost}, and {stopped} have stopped"
        )
        return
    await asyncio.sleep(PROMISE_S)
    await _check_folder(cluster, host, folder, shares, acknowledged, branches=2 if way == "clone" else 1)
    cluster.runtime.reach("a copy runs beside the cluster")


async def _begin_backups(episode: EpisodeContext, host: Host, folder: Path) -> Sequence[str]:
    """Gives the member a backup folder, and returns the shares that open it."""
    cluster = episode.cluster

    async def set_recovery_key() -> Sequence[str]:
        present = (await cluster.operator.get_recovery()).set_id
        made = await cluster.operator.init_recovery(
            3, 2, replace=present, node=host.name, keep=episode.run.keep_shares
        )
        return made.texts

    shares = await cluster.retry(set_recovery_key)
    assert host.config is not None
    await asyncio.to_thread(folder.mkdir)
    host.config = replace(host.config, backup=BackupSection(dir=folder))
    await host.stop()
    await cluster.wait_until(lambda: is_whole(episode) and any(p.suffix == ".backup" for p in folder.iterdir()))
    return shares


@asynccontextmanager
async def _keep_writing(cluster: Cluster, host: Host) -> AsyncIterator[list[str]]:
    """Runs a client that prefers this member and learns the others. Yields the keys that it has created."""
    acknowledged: list[str] = []

    async def write(client: AsyncClient) -> None:
        for number in count():
            with suppress(QkmsError):
                await client.create_key(f"written-{number}")
                acknowledged.append(f"written-{number}")
            await asyncio.sleep(2)

    async with cluster.connect(OPERATOR, [host.name], pin_endpoints=False) as client:
        writing = asyncio.create_task(write(client))
        await cluster.wait_until(lambda: acknowledged)
        yield acknowledged
        writing.cancel()


async def _run_in_place(cluster: Cluster, host: Host, *, is_started_late: bool) -> None:
    """Stops the member, and tries to continue alone in a copy of its disk, at its address.

    If it `is_started_late`, the command runs behind a firewall, which is gone when the copy starts.
    """
    with host.keep_down():
        await host.stop()
        try:
            await cluster.operator.create_key("without-the-member")
        except QkmsError:  # the others have no quorum, so this would be a real failover
            return
        original = host.disk.image()
        try:
            with cluster.isolate(host.name) if is_started_late else nullcontext():
                await type_command(cluster, host, fail_over)
            await type_command(cluster, host, failover.confirm_failover)
        except failover.QuorumAlive:
            host.disk.go_back(original)
            return
        cluster.truth.given_up.add(host.name)
    await asyncio.sleep(PROMISE_S)


async def _continue_from_behind(cluster: Cluster, writer: Host) -> None:
    """Tries to continue alone, behind a firewall, on a member that lacks a key of the writer's backup folder."""
    host = next((each for each in cluster.holders if each is not writer), None)
    if host is None or writer.config is None:
        return
    backup = writer.config.backup
    with host.keep_down():
        await host.stop()
        try:
            await cluster.operator.create_key("only-in-the-folder")
        except QkmsError:  # the others have no quorum
            return
        await asyncio.sleep(PROMISE_S)
        original = host.disk.image()
        try:
            with cluster.isolate(host.name):
                await type_command(cluster, host, lambda config: fail_over(replace(config, backup=backup)))
        except NotASurvivor:
            cluster.runtime.reach("a stale survivor is refused")
        else:
            cluster.runtime.breach("copies-do-no-harm", f"{host.name} has given up a key that its backups have")
        host.disk.go_back(original)


async def _run_elsewhere(cluster: Cluster, host: Host, *, is_clone: bool) -> None:
    """Runs a copy of the member's disk on another machine, and changes more there than production does."""
    assert host.config is not None
    copy = Host(cluster.runtime, cluster.network, cluster.transport, _COPY)
    config = configure_rehearsal(host.config, Path(ROOT, _COPY), _PORT)
    image = {name.replace(f"/{host.name}/", f"/{_COPY}/", 1): data for name, data in host.disk.image().items()}
    image[str(config.tls.certificate)] = host.config.tls.certificate.read_bytes()
    image[str(config.tls.private_key)] = host.config.tls.private_key.read_bytes()
    copy.disk.go_back(image)
    if is_clone and host.config.backup is not None:
        config = replace(config, backup=replace(host.config.backup, interval_hours=_CLONE_BACKUP_S / 3600, keep=1))
    copy.config = config
    cluster.truth.given_up.add(_COPY)
    cluster.transport.unobserved.add(_COPY)
    await type_command(cluster, copy, partial(_separate, is_clone=is_clone))
    copy.start()
    files = issue(OPERATOR)
    endpoints = {host.name: config.me.rpc_address}
    profile = Profile(endpoints, files.ca, files.certificate, files.private_key, pin_endpoints=True)
    async with AsyncClient(profile) as client:
        if cluster.plan.seal == "typed passphrase":
            await cluster.retry(partial(client.unseal, host.name, PASSPHRASE))
        for number in range(20):
            await cluster.retry(partial(client.create_key, f"copied-{number}", request_id=uuid4()))
            await asyncio.sleep(0.5)
    copy.config = None
    await copy.stop()


async def _separate(config: Config, *, is_clone: bool) -> None:
    """Gives the copy a quorum of its own. A clone of all nodes has that without a new history."""

    def drop(others: Sequence[str]) -> list[bytes]:
        requests = (c.Request(str(uuid4()), bytes(32), OPERATOR.uri) for _ in count())
        removals = [c.RemoveMember(next(requests), other) for other in others]
        return [c.encode_command(each) for each in (c.PromoteMember(next(requests), config.node.id), *removals)]

    with closing(losses.open_survivor(config)) as survivor:
        if len(survivor.log.members) == 1:
            return
        if is_clone:
            survivor.continue_alone(drop)
        else:
            losses.continue_alone(config, survivor)


async def _check_folder(
    cluster: Cluster, host: Host, folder: Path, shares: Sequence[str], acknowledged: list[str], branches: int
) -> None:
    """Production's branch must bring back every acknowledged key, and none of the copy's."""
    assert host.node is not None
    assert host.config is not None
    with host.node.base.store.view() as state:
        marks = set(read_branch(state).marks)
    current = take_inventory(folder).list_current(host.config.cluster.id)
    own = [each for each in current if each.reaches and (each.branch is None or set(each.branch.marks) <= marks)]
    if len(current) != branches or len(own) != 1:
        problem = f"the folder shows {len(current)} branches, of which {len(own)} restore production"
        cluster.runtime.breach("copies-do-no-harm", problem)
        return
    [history] = own
    search = partial(
        cluster.operator.recover_versions,
        io.BytesIO(history.reaches[0].backup.path.read_bytes()),
        host.name,
        [*acknowledged, "copied-0"],
        shares=shares,
        ignore_signature=True,
        segments=folder / FOLDER,
        branch=history.branch.id if history.branch else "",
        skip_missing=True,
        dry_run=True,
    )
    found = {each.name.split("/")[1] for each in (await cluster.retry(search)).versions}
    if found != set(acknowledged):
        cluster.runtime.breach("copies-do-no-harm", f"the folder has {sorted(found)}, not {acknowledged}")


async def fail_over(config: Config, *, takes_over: bool = False) -> None:
    """Does what `qkms-node continue-alone --yes` does."""
    with closing(losses.open_survivor(config)) as survivor:
        await failover.fail_over(config, survivor, takes_over=takes_over)


async def type_command(cluster: Cluster, host: Host, command: Callable[[Config], Awaitable[None]]) -> None:
    """Runs a command on the machine of a stopped node, with that machine's view of the network."""

    async def run() -> Exception | None:
        assert host.config is not None
        try:
            await command(host.config)
        except (failover.QuorumAlive, NotASurvivor) as refusal:  # one that leaves a process counts as its crash
            return refusal
        return None

    process = cluster.start_client_process(host.name, host.name)
    refusal = await process.spawn(run())
    process.kill()
    if refusal is not None:
        raise refusal
