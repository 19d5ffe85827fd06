"""Helpers of directed cases about QKD, and cases that need KMEs but no nodes."""

import asyncio
import inspect
from functools import wraps

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.pki import open_pki
from qkms_chaos.simulation.cluster.qkd.network import QkdNetwork, QkdPlan
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_client.types.access import AuditChain


def simulated_kmes(size, *, seed=0, **settings):
    """Runs `async def test(qkd, ...)` in virtual time, with the started KMEs of the SAEs "n1", "n2" and so on."""

    def decorate(test):
        @wraps(test)
        def run(**fixtures):
            runtime = Runtime(seed)

            async def main():
                qkd = QkdNetwork(runtime, QkdPlan(**settings), [f"n{n + 1}" for n in range(size)], open_pki())
                await qkd.start()
                await test(qkd, **fixtures)
                qkd.check()

            try:
                runtime.run(main)
            finally:
                print(*runtime.timeline, sep="\n")
            if runtime.first_breach is not None:
                pytest.fail(str(runtime.first_breach))

        del run.__wrapped__  # pytest would take it for a coroutine
        run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
        return run

    return decorate


async def share(qkd, master, slave, number=1):
    """Draws keys, and checks that the slave collects the same."""
    drawn = await qkd.open_link(master, slave).draw(number)
    collected = await qkd.open_link(slave, master).collect([key.key_id for key in drawn])
    assert [(key.key, key.relays) for key in collected] == [(key.key, key.relays) for key in drawn]
    return drawn


def count_keys(qkd, node, peer):
    """The keys that the KME of `node` has in store for its link to `peer`."""
    return qkd.get_site(node).count_keys(qkd.get_site(peer).name)


async def drain(qkd, node, peer):
    """Draws all keys in store, like another user of the link."""
    await qkd.open_link(node, peer).draw(count_keys(qkd, node, peer))


def change_root(**settings):
    """A `configure` that changes [root]."""
    return lambda config: replace(config, root=replace(config.root, **settings))


async def read_root(sim):
    """The active root according to the SDK."""
    return (await sim.operator.status(sim.leader.name)).root


async def read_seeding(sim, node):
    """Why a node waits for a root; empty if it does not."""
    return (await sim.operator.status(node)).seeding


async def read_link(sim, node, peer):
    """The link to `peer` as `node` reports it."""
    [link] = [link for link in await sim.operator.list_links(node) if link.peer_node_id == peer]
    return link


async def list_mutations(sim):
    """The audit records of mutations."""
    await asyncio.sleep(1)  # a node reports the mutations that it has applied itself
    return [record async for record in sim.operator.query_audit(AuditChain.MUTATIONS)]


async def list_events(watch):
    """The events that an open watch has delivered or delivers within a second."""
    events = []
    with pytest.raises(TimeoutError):  # noqa: PT012
        async with asyncio.timeout(1):
            async for event in watch:
                events.append(event)
    return events
