"""Faults of a node's process, clock and disk."""

import asyncio
from contextlib import ExitStack

from qkms_chaos.simulation.cluster.episodes.scene import Scene
from qkms_chaos.simulation.newcomers import was_met
from qkms_node.service.cluster.member_file import load_members
from qkms_node.service.root_store.roots import FILE_NAME

MAX_CLOCK_STEP_S = 3_600


async def crash(scene: Scene) -> None:
    """Kills the node."""
    if scene.tolerance.may_end(scene.host):
        with scene.host.keep_down():
            scene.host.kill()
            await scene.wait()


async def crash_at_write(scene: Scene) -> None:
    """Kills the node in the middle of one of its next changes to the disk; the power may fail with it."""
    host = scene.host
    with scene.tolerance.endanger(host) as allowed:
        if allowed and host.process is not None:
            if scene.rng.random() < 0.5:
                host.process.on_death.append(lambda: host.disk.lose_power(scene.rng))
            host.disk.changes_left = scene.rng.randint(1, 40)
            await scene.wait()
            host.disk.changes_left = None


async def restart(scene: Scene) -> None:
    """Stops the node in order, which cancels its background loops at any await."""
    with scene.tolerance.endanger(scene.host) as allowed:
        if allowed:
            with scene.host.keep_down():
                await scene.host.stop()
                await asyncio.sleep(scene.rng.uniform(0, scene.seconds))


async def lose_power(scene: Scene) -> None:
    """Switches off the machine, or all machines at once."""
    everywhere = scene.cluster.plan.seal != "peers" and scene.rng.random() < 0.3
    with ExitStack() as stack:
        for host in scene.cluster.hosts.values() if everywhere else [scene.host]:
            if scene.tolerance.may_end(host):
                stack.enter_context(host.keep_down())
                host.lose_power()
        await asyncio.sleep(scene.seconds / 3 if everywhere else scene.seconds)


async def pause(scene: Scene) -> None:
    """Stops the process like SIGSTOP."""
    if (process := scene.host.process) is not None:
        process.paused = True
        await scene.wait()
        process.resume()


async def step_clock(scene: Scene) -> None:
    """Sets the machine's clock ahead or back, and then right again."""
    step_s = scene.rng.choice((-1, 1)) * MAX_CLOCK_STEP_S ** scene.rng.random()
    scene.say("clock", f"{step_s:+.1f} s")
    scene.host.machine.clock_error_s += step_s
    await scene.wait()
    scene.host.machine.clock_error_s -= step_s


async def fill_disk(scene: Scene) -> None:
    """Leaves little or no space on the disk."""
    host = scene.host
    with scene.tolerance.endanger(host) as allowed:
        if allowed:
            host.disk.capacity = host.disk.used_bytes() + scene.rng.choice((0, 500, 5_000, 20_000))
            host.met_full_disk = True
            await scene.wait()
            host.disk.capacity = None


async def lose_root_store(scene: Scene) -> None:
    """Deletes the sealed roots while the node is down."""
    host = scene.host
    if scene.tolerance.may_lose_roots(host):
        with host.keep_down():
            host.kill()
            host.disk.go_back({name: data for name, data in host.disk.image().items() if FILE_NAME not in name})
            await asyncio.sleep(scene.seconds / 3)


async def lose_disk(scene: Scene) -> None:
    """Rebuilds the node on an empty disk; its operator may tell it that it joins."""
    cluster, host = scene.cluster, scene.host
    if host.config is None or host in scene.stage.busy or not scene.tolerance.may_lose_log(host):
        return
    known = {member.id for member in (*host.config.cluster.members, *load_members(host.config))}
    with host.keep_down():
        host.replace_disk()
        cluster.runtime.reach("a node is rebuilt")
        if scene.rng.random() < 0.3 or not known >= cluster.truth.members.keys():
            cluster.install(host.name, cluster.truth.members, joining=True)
        await asyncio.sleep(scene.seconds / 3)


async def revert_disk(scene: Scene) -> None:
    """Takes an image of the disk, restarts the node, and reverts the disk if its peers can notice that."""
    host, config = scene.host, scene.host.config
    if host.is_newcomer or not scene.tolerance.may_end(host):
        return
    image, number = host.disk.image(), host.disk_number
    host.kill()
    host.start()
    await scene.wait()
    others = [other.disk for other in scene.cluster.members if other is not host]
    is_same = host.disk_number == number and host.config is config and host not in scene.stage.busy
    if is_same and host.node and scene.tolerance.may_lose_log(host) and was_met(host.name, host.disk, others):
        scene.say("disk reverted", host.name)
        host.replace_disk(image)
