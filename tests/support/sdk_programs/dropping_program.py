"""Drops clients, leased keys and watches without closing them, also in the child of a fork.

Arguments: a profile and the number of clients of each kind. Prints how many descriptors, threads and tasks leak.
"""

import asyncio
import gc
import os
import sys
import time
from pathlib import Path

from qkms_client import AsyncClient, Client, load_profile
from qkms_dev.cluster.waits import patient

profile = load_profile(sys.argv[1])
count = int(sys.argv[2])


def measure():
    gc.collect()
    return [len(list(Path("/proc/self", name).iterdir())) for name in ("fd", "task")]


def report(name, before):
    """gRPC's own pool of threads grows and shrinks a little."""
    end = time.monotonic() + patient(10)
    while time.monotonic() < end:
        descriptors, threads = (now - then for now, then in zip(measure(), before, strict=True))
        if descriptors <= 0 and threads <= min(4, count // 2):
            print(name, "ok", flush=True)
            return
        time.sleep(0.05)
    print(name, "leaks", descriptors, threads, flush=True)


def drop_blocking():
    for _ in range(count):
        kms = Client(profile)
        kms.leased_key("cards").encrypt(b"x")
        kms.watch_keys().open()


async def drop_async():
    for _ in range(count):
        kms = AsyncClient(profile)
        await kms.leased_key("cards").encrypt(b"x")
        watch = kms.watch_keys()
        await watch.open()
        waiting = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(*[kms.encrypt("cards", b"x") for _ in range(10)])  # some share a stream
    del kms, watch, waiting
    end = time.monotonic() + patient(15)
    while len(asyncio.all_tasks()) > 1 and time.monotonic() < end:
        gc.collect()
        await asyncio.sleep(0.05)
    print("tasks", len(asyncio.all_tasks()) - 1, flush=True)


def check_blocking(name):
    kept.get_key("cards")
    before = measure()
    drop_blocking()
    report(name, before)


kept = Client(profile)
check_blocking("parent")
if not (child := os.fork()):
    check_blocking("child")
    os._exit(0)
os.waitpid(child, 0)
before = measure()
asyncio.run(drop_async())
report("asyncio", before)
moving = AsyncClient(profile)
for _ in range(count):
    asyncio.run(moving.get_key("cards"))
del moving
report("loops", before)
