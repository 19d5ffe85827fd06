"""Faults of a node's process, clock and disk."""

import asyncio
from contextlib import ExitStack

from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.newcomers import was_met
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.root_store.roots import FILE_NAME

MAX_CLOCK_STEP_S = 3_600


async def crash(episode: EpisodeContext) -> None:
    """Kills the node."""
    if episode.budget.may_end(episode.host):
        with episode.host.keep_down():
            episode.host.kill()
            await episode.wait()


async def crash_at_write(episode: EpisodeContext) -> None:
    """Kills the node in the middle of one of its next changes to the disk; the power may fail with it."""
    host = episode.host
    with episode.budget.reserve_end(host) as allowed:
        if allowed and host.process is not None:
            if episode.rng.random() < 0.5:
                host.process.on_death.append(lambda: host.disk.lose_power(episode.rng))
            host.disk.changes_left = episode.rng.randint(1, 40)
            await episode.wait()
            host.disk.changes_left = None


async def restart(episode: EpisodeContext) -> None:
    """Stops the node in order, which cancels its background loops at any await."""
    with episode.budget.reserve_end(episode.host) as allowed:
        if allowed:
            with episode.host.keep_down():
                await episode.host.stop()
                await asyncio.sleep(episode.rng.uniform(0, episode.seconds))


async def lose_power(episode: EpisodeContext) -> None:
    """Switches off the machine, or all machines at once."""
    everywhere = episode.cluster.plan.seal != "peers" and episode.rng.random() < 0.3
    with ExitStack() as stack:
        for host in episode.cluster.hosts.values() if everywhere else [episode.host]:
            if episode.budget.may_end(host):
                stack.enter_context(host.keep_down())
                host.lose_power()
        await asyncio.sleep(episode.seconds / 3 if everywhere else episode.seconds)


async def pause(episode: EpisodeContext) -> None:
    """Stops the process like SIGSTOP."""
    if (process := episode.host.process) is not None:
        process.paused = True
        await episode.wait()
        process.resume()


async def slow_disks(episode: EpisodeContext) -> None:
    """Lets each sync take up to a second, on the node's machine and on some others."""
    hosts = [host for host in episode.cluster.hosts.values() if host is episode.host or episode.rng.random() < 0.6]
    sync_s = episode.rng.uniform(0.1, 1.0)
    episode.trace("slow disks", f"{sync_s:.2f} s at {', '.join(host.name for host in hosts)}")
    for host in hosts:
        host.machine.slow_sync_s = sync_s
    await episode.wait()
    for host in hosts:
        host.machine.slow_sync_s = 0.0


async def step_clock(episode: EpisodeContext) -> None:
    """Sets the machine's clock ahead or back, and then right again."""
    step_s = episode.rng.choice((-1, 1)) * MAX_CLOCK_STEP_S ** episode.rng.random()
    episode.trace("clock", f"{step_s:+.1f} s")
    episode.host.machine.clock_error_s += step_s
    await episode.wait()
    episode.host.machine.clock_error_s -= step_s


async def fill_disk(episode: EpisodeContext) -> None:
    """Leaves little or no space on the disk."""
    host = episode.host
    with episode.budget.reserve_end(host) as allowed:
        if allowed:
            host.disk.capacity = host.disk.used_bytes() + episode.rng.choice((0, 500, 5_000, 20_000))
            host.met_full_disk = True
            await episode.wait()
            host.disk.capacity = None


async def lose_root_store(episode: EpisodeContext) -> None:
    """Deletes the sealed roots while the node is down."""
    host = episode.host
    if episode.budget.may_lose_roots(host):
        with host.keep_down():
            host.kill()
            host.disk.go_back({name: data for name, data in host.disk.image().items() if FILE_NAME not in name})
            await asyncio.sleep(episode.seconds / 3)


async def lose_disk(episode: EpisodeContext) -> None:
    """Rebuilds the node on an empty disk; its operator may tell it that it joins."""
    cluster = episode.cluster
    host = episode.host
    if host.config is None or host in episode.run.busy or not episode.budget.may_lose_log(host):
        return
    known = {member.id for member in (*host.config.cluster.members, *load_members(host.config))}
    with host.keep_down():
        host.replace_disk()
        cluster.runtime.reach("a node is rebuilt")
        if episode.rng.random() < 0.3 or not known >= cluster.truth.members.keys():
            cluster.install(host.name, cluster.truth.members, joining=True)
        await asyncio.sleep(episode.seconds / 3)


async def revert_disk(episode: EpisodeContext) -> None:
    """Takes an image of the disk, restarts the node, and reverts the disk if its peers can notice that."""
    host = episode.host
    config = episode.host.config
    if host.is_newcomer or not episode.budget.may_end(host):
        return
    image = host.disk.image()
    number = host.disk_number
    host.kill()
    host.start()
    await episode.wait()
    others = [other.disk for other in episode.cluster.members if other is not host]
    is_same = host.disk_number == number and host.config is config and host not in episode.run.busy
    if is_same and host.node and episode.budget.may_lose_log(host) and was_met(host.name, host.disk, others):
        episode.trace("disk reverted", host.name)
        host.replace_disk(image)
