"""Restarts of all nodes, at once or one by one, lose no state and fail no call."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from qkms_client.aio.batching import STREAM_THRESHOLD
from simulations.directed import simulated, wait_for_root
from simulations.outages import killed, wait_for_rest

pytestmark = [pytest.mark.node, pytest.mark.slow]

CONTEXT = {"tenant": "acme"}


@pytest.mark.parametrize("end", ["stop", "kill", "lose_power"])
@simulated()
async def test_state_and_ciphertexts_survive_the_end_of_all_nodes_and_kmes(sim, end):
    kms = sim.operator
    ciphertexts = []
    await kms.create_key("data")
    for _ in range(3):
        ciphertexts.append(await kms.encrypt("data", b"secret", context=CONTEXT))
        await kms.rotate_key("data")
    derived = await kms.derive_key("data", context=CONTEXT, version=2)
    before = await wait_for_rest(sim)
    versions = await kms.list_versions("data")

    if end == "stop":
        await asyncio.gather(*(host.stop() for host in sim.members))
    for host in sim.members if end == "lose_power" else ():
        host.lose_power()
    with killed(sim, *sim.hosts):
        async with AsyncExitStack() as kmes:
            for name in sim.hosts:
                await kmes.enter_async_context(sim.qkd.faults["kme-crash"](name, sim.runtime.make_rng("fault")))
        await asyncio.sleep(10)  # or the nodes record alarms for links that are not up yet
    await wait_for_root(sim)

    assert await wait_for_rest(sim) == before
    assert await kms.list_versions("data") == versions
    for ciphertext in ciphertexts:
        assert (await kms.decrypt("data", ciphertext, context=CONTEXT)).plaintext == b"secret"
    assert (await kms.derive_key("data", context=CONTEXT, version=2)).key == derived.key
    assert (await kms.rotate_key("data")).version.version == 5


@simulated(policy="pqc_only")
async def test_a_rolling_restart_fails_no_call_and_loses_no_event(sim):
    kms = sim.operator
    rotations = []
    events = []
    is_over = False
    await kms.create_key("data")

    async def use():
        while not is_over:
            # So many that some share a stream.
            encrypted = await asyncio.gather(*(kms.encrypt("data", b"x") for _ in range(STREAM_THRESHOLD + 2)))
            assert (await kms.decrypt("data", encrypted[-1])).plaintext == b"x"
            rotations.append((await kms.rotate_key("data")).version.version)
            await asyncio.sleep(0.2)

    async def watch():
        async for event in kms.watch_keys("data"):
            events.append(event.version)  # the watch never ends

    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(watch())
        await asyncio.sleep(0.1)
        using = tasks.create_task(use())
        for host in sim.members:
            with host.keep_down():
                await host.stop()
                assert await sim.wait_until(lambda count=len(rotations): len(rotations) >= count + 3, 10)  # noqa: B008
            await wait_for_root(sim)
        is_over = True
        await using
        await wait_for_rest(sim)
        watching.cancel()
    assert rotations == list(range(2, len(rotations) + 2))
    assert set(rotations) <= set(events)
