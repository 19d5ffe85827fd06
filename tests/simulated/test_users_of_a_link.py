"""Roots, encryptors and partners meet the quirks and defects of a KME alike."""

import asyncio
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.episodes.partners import name_partner
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.defects import (
    DRAWS_FAIL,
    ERROR_500,
    HTML,
    LATE_KEYS,
    OLD_KEYS,
    WRONG_KEY,
    WRONG_LENGTH,
)
from qkms_chaos.simulation.cluster.qkd.plan import PARTNER, QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_chaos.simulation.cluster.workload.encryptors import Encryptors, serve_encryptors
from qkms_client import errors
from qkms_client.errors import LinkUnusable
from qkms_node.errors import QkmsError
from qkms_node.keys.hierarchy.ticket import write_ticket
from qkms_node.keys.secret import VersionSecret
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

PLAN = Plan(sites=Sites.parse("west:1 east:2,3", "west-east"))
with_all_users = partial(
    simulated, sites=PLAN.sites, configure=lambda config: name_partner(PLAN, serve_encryptors(PLAN, config))
)


class Users:
    """The cluster draws at node-1, and collects in the east. Its end of the partner's link is at node-1."""

    def __init__(self, sim):
        self.sim = sim
        self.pairs = Encryptors(sim)

    async def start(self):
        self.partners_link = await self.sim.qkd.start_partner()
        await self.sim.operator.transfer_leadership("node-1")
        await self.sim.operator.create_key("shared", skip_initial_version=True)
        await asyncio.sleep(5)

    async def rekey(self, number=1):
        hosts = self.sim.hosts
        for each in (await self.pairs.draw(hosts["node-1"], "enc-west/a", "enc-east/a", number=number)).keys:
            assert each.extension["fresh"]
            await self.pairs.collect(hosts["node-3"], "enc-west/a", "enc-east/a", each.key.key_id)

    async def share(self):
        staged = await self.sim.operator.stage_partner_version("shared", PARTNER, timeout=10)
        await self.sim.operator.abort_version(staged.version)

    async def draw_ticket(self):
        [key] = await self.partners_link.draw(1, 256)
        await asyncio.sleep(1)
        number = len(await self.sim.operator.list_versions("shared")) + 1
        return write_ticket(VersionSecret(key.key), "shared", "AES_256_GCM", number, key.key_id)

    async def receive(self, ticket=None):
        """Stages a version from a key that the partner has drawn."""
        ticket = ticket or await self.draw_ticket()
        staged = await self.sim.operator.stage_partner_version("shared", PARTNER, ticket=ticket, timeout=30)
        await self.sim.operator.abort_version(staged.version)

    async def rotate_root(self, within_s):
        before = self.sim.truth.active_epoch
        await self.sim.operator.rotate_root()
        return await self.sim.wait_until(lambda: self.sim.truth.active_epoch > before, within_s)


@pytest.mark.parametrize(
    "plan",
    [
        {"qkd": QkdPlan(key_count="uncollected")},
        {"qkd": QkdPlan(key_count="zero", vendor_errors=True)},
        {"qkd": QkdPlan(key_count="absent", reports_qber=False)},
    ],
)
@with_all_users()
async def test_all_get_keys_from_a_kme_with_a_misleading_count(sim, plan):
    users = Users(sim)
    await users.start()
    await sim.qkd.open_link("node-1", "node-3").draw(1, 256)  # stays uncollected
    for number in (1, 2, 1):
        await users.rekey(number)
        await users.share()
        await asyncio.sleep(3)
    assert await users.rotate_root(30)


@pytest.mark.parametrize(
    ("defect", "complaint"),
    [
        (WRONG_LENGTH, "248 bits"),
        (OLD_KEYS, "delivered before"),
        (HTML, "html"),
        (ERROR_500, "500"),
        (DRAWS_FAIL, "500"),
    ],
    ids=str,
)
@with_all_users()
async def test_none_gets_a_key_from_a_defective_kme_and_each_learns_why(sim, defect, complaint):
    users = Users(sim)
    await users.start()
    await users.rekey()
    await users.share()
    async with sim.qkd.hold(defect, "west"), sim.qkd.hold_partners_link(defect):
        with pytest.raises(QkmsError, match=complaint):
            await users.rekey()
        with pytest.raises(LinkUnusable, match=complaint):
            await users.share()
        assert not await users.rotate_root(5)
    await asyncio.sleep(10)
    await users.rekey()
    await users.share()


@pytest.mark.parametrize("fault", ["silent", "unreachable"])
@with_all_users()
async def test_all_name_a_kme_that_does_not_respond_and_recover_with_it(sim, fault):
    users = Users(sim)
    await users.start()
    async with sim.qkd.hold((fault, "node-1"), "west"), sim.qkd.hold_partners_link((fault, "ours")):
        with pytest.raises(QkmsError, match="kme-west"):
            await users.rekey()
        # With a silent KME, the first attempt times out, so the client cannot know its outcome.
        with pytest.raises(errors.OutcomeUnknown if fault == "silent" else LinkUnusable, match="kme-ours"):
            await users.share()
        assert not await users.rotate_root(5)
    await wait_for_root(sim, 2)
    await asyncio.sleep(10)
    await users.rekey()
    await users.share()


@pytest.mark.parametrize(
    ("defect", "complaint"), [(WRONG_LENGTH, "248 bits"), (WRONG_KEY, "differ"), (OLD_KEYS, "key")], ids=str
)
@with_all_users()
async def test_none_uses_a_key_that_the_collecting_kme_has_spoiled(sim, defect, complaint, monkeypatch):
    users = Users(sim)
    await users.start()
    await users.rekey()
    await users.receive()
    breaches = set()
    monkeypatch.setattr(sim.runtime, "breach", lambda invariant, _: breaches.add(invariant))
    async with sim.qkd.hold(defect, "east"), sim.qkd.hold_partners_link(defect):
        with pytest.raises(QkmsError, match=complaint):
            await users.rekey()
        with pytest.raises(errors.QkmsError, match=complaint):
            await users.receive()
        assert not await users.rotate_root(5)
    assert breaches <= {"qkd-key-once"}, "only the invariant that assumes honest KMEs"


@with_all_users()
async def test_all_get_a_key_that_reaches_the_collecting_kme_late(sim):
    users = Users(sim)
    await users.start()
    async with sim.qkd.hold(LATE_KEYS, "east"), sim.qkd.hold_partners_link(LATE_KEYS):
        await users.rekey()
        ticket = await users.draw_ticket()
        with pytest.raises(errors.TicketRejected, match="drawn a moment ago, retry"):
            await users.receive(ticket)
        assert await users.rotate_root(30)
        await users.receive(ticket)


@with_all_users()
async def test_a_lost_response_to_a_collection_costs_only_that_key(sim):
    users = Users(sim)
    await users.start()
    sim.qkd.lose_next_response("node-2", "collect")
    sim.qkd.lose_next_response("node-3", "collect")
    with pytest.raises(QkmsError, match="lacks the QKD key"):
        await users.rekey()
    sim.qkd.lose_partners_next_response("collect")
    with pytest.raises(errors.QkmsError, match="partners/bank"):
        await users.receive()
    await users.rekey()
    await users.receive()
