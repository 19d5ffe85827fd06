"""Clients under load while the node that they prefer hangs, and while every node restarts, one after another."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import pytest
from tests.integration.conftest import MakeWorld

from qkms_client import AsyncClient, Client, Profile, load_profile
from qkms_client.transport import channel_options
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KEY = "payments"


@pytest.fixture(scope="module")
def world(make_world: MakeWorld) -> Iterator[World]:
    with make_world() as one:
        one.observer.wait_root(1)
        one.payments.create_key(KEY)
        yield one


def preferring(world: World, node: str, attempt_timeout_s: float = Profile.attempt_timeout_s) -> Profile:
    """The profile of payments with `node` in front."""
    known = load_profile(world.cluster.layout.service_profile("payments"))
    endpoints = {each: known.endpoints[each] for each in (node, *world.others(node))}
    return replace(
        known,
        endpoints=endpoints,
        timeout_s=2 * attempt_timeout_s + patient(15),
        attempt_timeout_s=attempt_timeout_s,
    )


def answering(client: Client) -> str:
    header = client.get_key(KEY).header
    assert header is not None
    return header.node_id


def test_a_node_that_hangs_costs_no_full_attempt_and_is_used_again_when_well(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Without gRPC's pings, which would end the first call after some seconds whatever the client does.
    monkeypatch.setattr(
        channel_options, "_OPTIONS", tuple(o for o in channel_options._OPTIONS if "keepalive" not in o[0])
    )
    attempt_s = patient(60)
    preferred = world.observer.wait_leader()
    process = world.cluster.nodes[preferred]
    with Client(preferring(world, preferred, attempt_s)) as client:

        def used() -> None:
            if (node := answering(client)) != preferred:
                raise NotYet(f"{node} answers")

        for _ in range(20):
            client.encrypt(KEY, b"x")
            answering(client)
        client.rotate_key(KEY)
        # On a busy machine it may have seemed to hang already.
        wait_for(f"{preferred} to be used", used, 60, poll_s=0.5)
        process.pause()
        try:
            begun = time.monotonic()
            for _ in range(20):
                client.encrypt(KEY, b"x")
                assert answering(client) != preferred
            client.rotate_key(KEY)
            assert time.monotonic() - begun < attempt_s
        finally:
            process.resume()

        wait_for(f"{preferred} to be used again", used, 60, poll_s=0.5)


def test_first_calls_do_not_queue_for_a_node_that_hangs(world: World) -> None:
    """Each attempt to connect takes its whole time, and a client makes one connection to a node at a time."""
    process = world.cluster.nodes["node-1"]
    process.pause()
    try:
        with Client(preferring(world, "node-1", patient(3))) as client, ThreadPoolExecutor(16) as pool:
            sealed = list(pool.map(lambda _: client.encrypt(KEY, b"x"), range(16)))
    finally:
        process.resume()
    assert len(sealed) == 16


@contextmanager
def working(do: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs `do` in a thread until the end of the block; raises its error."""
    ended, errors = threading.Event(), []

    def work() -> None:
        try:
            do(ended)
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
    assert not errors, errors


def test_a_rolling_restart_costs_no_call(world: World) -> None:
    rotations: list[int] = []
    events: list[int] = []

    def blocking(ended: threading.Event) -> None:
        with Client(preferring(world, "node-1")) as client:
            while not ended.wait(0.02):
                sealed = client.encrypt(KEY, b"x")
                assert client.decrypt(KEY, sealed).plaintext == b"x"
                rotations.append(client.rotate_key(KEY).version.version)

    def asyncio_client(ended: threading.Event) -> None:
        async def encrypt(client: AsyncClient) -> None:
            while not ended.is_set():
                await client.encrypt(KEY, b"x")

        async def main() -> None:
            async with AsyncClient(preferring(world, "node-1")) as client:
                # So many that some share a stream.
                await asyncio.gather(*(encrypt(client) for _ in range(16)))

        asyncio.run(main())

    with Client(preferring(world, "node-1")) as watcher, watcher.watch_keys(KEY) as watch:

        def watching(_: threading.Event) -> None:
            events.extend(event.version for event in watch)

        with working(watching):
            with working(blocking), working(asyncio_client):
                for node in world.nodes:
                    before = len(rotations)
                    world.cluster.nodes[node].terminate()
                    world.cluster.start_members([node])
                    wait_for("rotations", lambda before=before: _more(rotations, before + 3), 30)
            wait_for("the last event", lambda: _holds(events, rotations[-1]), 30)
            watch.close()
    assert rotations == list(range(rotations[0], rotations[0] + len(rotations)))
    assert set(rotations) <= set(events)


def _more(found: list[int], count: int) -> None:
    if len(found) < count:
        raise NotYet(f"{len(found)} of {count}")


def _holds(found: list[int], version: int) -> None:
    if version not in found:
        raise NotYet(f"{found[-1:]}")
