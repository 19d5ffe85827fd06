"""The simulated QKD network, used through the real links of nodes."""

import asyncio
import os
import random
import re
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace

import pytest

from qkms.pki.development import DevelopmentPki
from qkms_chaos.simulation.cluster.qkd.network import RARE_STATES, RECOVERY_S, QkdNetwork, QkdPlan, draw_qkd_plan
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.assembly.links import make_links
from qkms_node.config.qkd import RootSection
from qkms_qkd.errors import LinkError
from qkms_qkd.kme.delivery.faulty_supply import FaultySupply
from qkms_qkd.kme.link.production import Production
from qkms_qkd.kme.network import forwarder
from qkms_qkd.kme.network.pads import PadStore
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.pool import Pool

pytestmark = pytest.mark.slow

CHAIN = QkdPlan(topology="chain")
SKIP = QkdPlan(protocol="skip")


class Nodes:
    """The links of each node, polled as in a node."""

    def __init__(self, runtime, plan, size):
        self.runtime = runtime
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.network = QkdNetwork(runtime, plan, self.names, DevelopmentPki(runtime.folder / "pki"))
        self.links = {}

    async def start(self):
        await self.network.start()
        for name in self.names:
            await self.runtime.start_process(name).spawn(self._open(name))

    async def _open(self, name):
        unused = Path(f"/simulated/{name}/unused")
        config = SimpleNamespace(
            qkd=self.network.section(name),
            root=RootSection(),
            node=SimpleNamespace(data_dir=unused.parent / "data"),
            tls=SimpleNamespace(trust_domain="qkms.dev", ca=unused, certificate=unused, private_key=unused),
        )
        links = self.links[name] = make_links(config)
        if links.prefetched is not None:
            await links.prefetched.unlock(os.urandom(32))
        links.follow(name, {peer: peer for peer in self.names if peer != name})
        self.runtime.current.spawn(links.watch())

    async def share(self, master, slave):
        drawn = await self.links[master].draw(slave)
        await self.links[slave].collect(master, drawn.key_id)
        return self.network.deliveries[drawn.key_id]

    def inject(self, fault, node, seed=0):
        return self.network.faults[fault](node, random.Random(seed))


def simulate(scenario, plan=None, size=3, seed=0):
    runtime = Runtime(seed)

    async def main():
        nodes = Nodes(runtime, plan or QkdPlan(), size)
        await nodes.start()
        await scenario(nodes)
        nodes.network.check()

    runtime.run(main)
    return runtime


def passes(scenario, *arguments, **named):
    runtime = simulate(scenario, *arguments, **named)
    assert runtime.first_breach is None
    return runtime


async def fails_with(work):
    with pytest.raises(LinkError) as caught:
        await work
    return caught.value.code


async def storm(nodes):
    """Overlapping faults while all nodes draw, collect and retry; afterwards every pair gets a key."""
    rng = nodes.runtime.make_rng("storm")

    async def use():
        while True:
            await asyncio.sleep(rng.uniform(0, 1))
            master, slave = rng.sample(nodes.names, 2)
            with suppress(LinkError):
                drawn = await nodes.links[master].draw(slave)
                with suppress(LinkError):
                    await nodes.links[slave].collect(master, drawn.key_id)
                    continue
                await nodes.links[slave].collect(master, drawn.key_id)

    async def disturb():
        for _ in range(6):
            async with nodes.network.faults[rng.choice(list(nodes.network.faults))](rng.choice(nodes.names), rng):
                await asyncio.sleep(rng.uniform(0, 8))

    users = [asyncio.create_task(use()) for _ in range(3)]
    await asyncio.gather(disturb(), disturb())
    for user in users:
        assert user.cancel()
    await asyncio.sleep(RECOVERY_S)
    for master, slave in permutations(nodes.names, 2):
        prefetch = nodes.network.section(master).prefetch
        for _ in range(prefetch.high if prefetch else 0):
            with suppress(LinkError):  # the stock may hold keys that the KME repeated
                await nodes.links[master].draw(slave)
        await nodes.share(master, slave)
        await asyncio.sleep(0.5)


@pytest.mark.parametrize(
    ("plan", "relayed"),
    [
        (QkdPlan(), []),
        (SKIP, []),
        (QkdPlan(prefetch=True, take_turns=True, key_count="zero", reports_qber=False, delay_s=0.5), []),
        (CHAIN, ["n3", "n4"]),
        (QkdPlan(topology="ring", disjoint_routes=2, key_count="absent"), ["n3"]),
    ],
    ids=lambda value: value.describe() if isinstance(value, QkdPlan) else "",
)
def test_deliveries_match_what_nodes_got(plan, relayed):
    async def scenario(nodes):
        for slave in nodes.names[1:]:
            delivery = await nodes.share("n1", slave)
            assert (delivery.master, delivery.slave, delivery.relayed) == ("n1", slave, slave in relayed)
            assert 0 < delivery.master_s < delivery.slave_s <= nodes.runtime.now

    passes(scenario, plan, size=4)


@pytest.mark.parametrize("topology", ["mesh", "chain", "ring"])
def test_smallest_and_largest_networks(topology):
    async def scenario(nodes):
        for name in nodes.names[1:]:
            await nodes.share("n1", name)
        for fault in nodes.network.faults:
            async with nodes.inject(fault, "n1"):
                pass

    for size in (1, 2, 8):
        passes(scenario, QkdPlan(topology=topology), size)


@pytest.mark.parametrize("protocol", ["etsi014", "skip"])
@pytest.mark.parametrize(
    ("status", "code"), [(400, "KEY_NOT_FOUND"), (401, "KME_UNAUTHORIZED"), (500, "KME_BAD_ANSWER")]
)
def test_lost_response_spends_the_key(protocol, status, code):
    async def scenario(nodes):
        key_id = (await nodes.links["n1"].draw("n2")).key_id
        nodes.network.lose_next_response("n2", "collect")
        assert await fails_with(nodes.links["n2"].collect("n1", key_id)) == "KME_UNREACHABLE"
        assert await fails_with(nodes.links["n2"].collect("n1", key_id)) == code
        assert nodes.network.deliveries[key_id].slave_s is None

    passes(scenario, QkdPlan(protocol=protocol, spent_status=status))


@pytest.mark.parametrize(
    ("fault", "code"),
    [
        ("kme-outage", "KME_UNREACHABLE"),
        ("kme-crash", "KME_UNREACHABLE"),
        ("kme-empty", "STORE_EXHAUSTED"),
        ("fibre-cut", "LINK_DOWN"),
    ],
)
def test_fault_holds_until_its_last_block_ends(fault, code):
    async def scenario(nodes):
        key_id = (await nodes.links["n2"].draw("n1")).key_id
        async with AsyncExitStack() as first:
            await first.enter_async_context(nodes.inject(fault, "n1", seed=1))
            async with nodes.inject(fault, "n1", seed=1):
                await first.aclose()
                if fault == "fibre-cut":
                    nodes.network.get_site("n1").discard_keys()
                assert await fails_with(nodes.links["n1"].draw("n2")) == code
        await nodes.links["n1"].collect("n2", key_id)
        await asyncio.sleep(RECOVERY_S)
        await nodes.share("n1", "n2")

    passes(scenario, size=2)


def test_repeated_response_is_no_breach_and_ends_despite_a_crash():
    async def scenario(nodes):
        async with AsyncExitStack() as crash, nodes.inject("kme-repeated-response", "n1"):
            await nodes.share("n1", "n2")
            assert await fails_with(nodes.links["n1"].draw("n2")) == "KEY_REPLAYED"
            await crash.enter_async_context(nodes.inject("kme-crash", "n1"))
        await asyncio.sleep(RECOVERY_S)
        await nodes.share("n1", "n2")
        await nodes.share("n1", "n2")

    passes(scenario)


def test_networks_recover_from_overlapping_faults_and_reach_the_rare_states():
    reached = set()
    for seed in range(8):
        reached |= set(passes(storm, draw_qkd_plan(random.Random(seed)), size=3 + seed % 2, seed=seed).reached)
    assert reached == set(RARE_STATES)


def test_equal_seeds_give_equal_timelines():
    plan = QkdPlan(topology="ring", prefetch=True)
    first, again, other = (passes(storm, plan, size=4, seed=seed).timeline for seed in (1, 1, 2))
    assert first == again != other


def plant_undeleted_keys(patch):
    patch(Database, "take", Database.read_key)


def plant_stuck_generator(patch):
    async def distil(self, key_bits, room, now_s):
        return [bytes(key_bits // 8)] * self.take(key_bits, room, now_s)

    patch(Production, "distil", distil)


def plant_unasked_redelivery(patch):
    draw = FaultySupply.draw
    drawn = {}

    async def repeat(self, caller, demand):
        return drawn.setdefault(demand.slaves, await draw(self, caller, demand))

    patch(FaultySupply, "draw", repeat)


def plant_freed_pads(patch):
    patch(PadStore, "delete_used", lambda self, reserved: self._pool.release(reserved, ()))
    patch(PadStore, "grant", lambda *_: forwarder.AssignResponse())
    patch(Database, "delete", lambda *_: None)


def plant_pads_delivered_as_keys(patch):
    plant_freed_pads(patch)
    patch(Pool, "assign", lambda *_: forwarder.AssignResponse())


def plant_missing_encryption(patch):
    patch(forwarder, "xor", lambda share, _: share)


@pytest.mark.parametrize(
    ("plant", "slaves", "expected"),
    [
        (plant_undeleted_keys, ["n2"], "collected twice"),
        (plant_stuck_generator, ["n2", "n2"], "served as key .* and as key"),
        (plant_unasked_redelivery, ["n2", "n2"], "drawn twice"),
        (plant_freed_pads, ["n3", "n3"], "served as pad .* and as pad"),
        (plant_pads_delivered_as_keys, ["n3", "n2"], "served as pad .* and as key"),
        (plant_missing_encryption, ["n3"], "different bytes"),
    ],
)
def test_check_finds_planted_fault(monkeypatch, plant, slaves, expected):
    async def scenario(nodes):
        for slave in slaves:
            with suppress(LinkError):
                key_id = (await nodes.links["n1"].draw(slave)).key_id
                for _ in range(2):
                    await nodes.links[slave].collect("n1", key_id)

    passes(scenario, CHAIN)
    plant(monkeypatch.setattr)
    breach = simulate(scenario, CHAIN).first_breach
    assert breach.invariant == "qkd-key-once"
    assert re.search(expected, breach.details)


def test_relayed_pair_over_its_share_gets_store_exhausted():
    async def scenario(nodes):
        await nodes.share("n2", "n3")
        with pytest.raises(LinkError, match="2 pairs share it") as caught:
            await drain(nodes.links["n1"], "n3")
        assert caught.value.code == "STORE_EXHAUSTED"

    async def drain(links, peer):
        while True:
            await links.draw(peer)

    passes(scenario, CHAIN)
