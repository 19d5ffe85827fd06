"""Roots, encryptors and partners meet the quirks and defects of a KME alike."""

import asyncio
from functools import partial

import pytest

from qkms_chaos.simulation.cluster.episodes.partners import name_partner
from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.qkd.defects import DRAWS_FAIL, ERROR_500, HTML, OLD_KEYS, WRONG_LENGTH
from qkms_chaos.simulation.cluster.qkd.plan import PARTNER, QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_chaos.simulation.cluster.workload.encryptors import Encryptors, serve_encryptors
from qkms_client.errors import LinkUnusable
from qkms_node.errors import QkmsError
from simulations.directed import simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

PLAN = Plan(sites=Sites.parse("west:1 east:2,3", "west-east"))
with_all_users = partial(
    simulated, sites=PLAN.sites, configure=lambda config: name_partner(PLAN, serve_encryptors(PLAN, config))
)


class Users:
    """Each method draws at node-1."""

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
