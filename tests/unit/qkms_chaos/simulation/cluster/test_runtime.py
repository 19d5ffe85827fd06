"""The runtime of the whole-cluster simulation: time, randomness, processes and files."""

import asyncio
import os
import random
import secrets
import threading
import time
import uuid
from pathlib import Path

import pytest

from qkms.fs.atomic import replace_durably
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.access.guard import Guard


def test_time_is_virtual_within_the_run_and_its_thread_only():
    runtime = Runtime(0)
    real = time.time
    seen = {}

    async def main():
        begun = time.monotonic()
        await asyncio.sleep(86_400)
        seen["slept"] = time.monotonic() - begun
        seen["default argument"] = Guard.__init__.__defaults__[-1]() - begun
        other = threading.Thread(target=lambda: seen.update(other=time.time()))
        other.start()
        other.join()

    before = real()
    runtime.run(main)
    assert seen["slept"] == pytest.approx(86_400) == seen["default argument"]
    assert before <= seen["other"] <= real()
    assert time.time is real


def draw(seed):
    drawn = []

    async def main():
        tasks = {asyncio.create_task(asyncio.to_thread(int, number)) for number in range(20)}
        drawn.extend([os.urandom(4), secrets.token_hex(), uuid.uuid4(), random.Random().random()])
        drawn.append([await task for task in tasks])
        drawn.append(time.time())

    Runtime(seed).run(main)
    return drawn


def test_the_seed_determines_all_randomness():
    assert draw(1) == draw(1)
    assert all(one != other for one, other in zip(draw(1)[:4], draw(2)[:4], strict=True))


def test_a_killed_process_runs_no_cleanup_and_a_paused_one_catches_up():
    runtime = Runtime(0)
    events = []

    async def work(name):
        try:
            await asyncio.sleep(1)
        finally:
            events.append((name, round(runtime.now)))

    async def main():
        killed, paused = runtime.start_process("a"), runtime.start_process("b")
        killed.spawn(work("killed"))
        paused.spawn(work("paused"))
        await asyncio.sleep(0.5)
        killed.kill()
        paused.paused = True
        await asyncio.sleep(4.5)
        paused.resume()
        await asyncio.sleep(1)
        assert events == [("paused", 5)]

    runtime.run(main)


def test_only_synced_files_survive_a_power_loss():
    runtime = Runtime(0)
    folder = Path("/simulated/a/data")

    async def main():
        disk = runtime.get_machine("a").disk
        replace_durably(folder / "synced", b"kept")
        (folder / "cached").write_text("lost")
        assert (folder / "cached").read_text() == "lost"
        disk.lose_power(random.Random(1))
        assert disk.image() == {f"{folder}/synced": b"kept"}
        assert not (folder / "cached").exists()

    runtime.run(main)
    assert not folder.exists()


def test_an_exception_in_a_callback_ends_the_run():
    runtime = Runtime(0)

    async def main():
        runtime.start_process("a").post(lambda: 1 / 0, 2)
        await asyncio.sleep(10)

    runtime.run(main)
    assert (runtime.first_breach.invariant, round(runtime.now)) == ("no-crash", 2)


def test_a_run_that_waits_for_ever_fails():
    with pytest.raises(TimeoutError, match="never happens"):
        Runtime(0).run(asyncio.Event().wait)
