"""A KME is down when the cluster starts: the effect of each root policy, then and when the KME returns."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_client.errors import GradeTooLow, RootNotReady
from qkms_client.types import Grade
from simulations.directed import simulated, wait_for_root
from simulations.directed_qkd import change_root, list_mutations, read_root, read_seeding

pytestmark = [pytest.mark.node, pytest.mark.slow]


@simulated(nodes=2, ready=False)
async def test_require_qkd_refuses_keys_and_reports_why_until_the_kme_is_back(sim):
    async with sim.qkd.hold(DEAD, "node-2"):
        await asyncio.sleep(20)
        reason = await read_seeding(sim, sim.leader.name)
        assert "KME" in reason
        assert "node-2" in reason
        with pytest.raises(RootNotReady):
            await sim.operator.create_key("early")
        assert sim.truth.active_epoch == 0
    await wait_for_root(sim)
    assert (await read_root(sim)).grade is Grade.QKD_PQC
    assert (await sim.operator.create_key("early")).primary_version == 1


@simulated(nodes=2, policy="prefer_qkd", ready=False)
async def test_prefer_qkd_starts_with_grade_pqc_and_the_next_epoch_has_qkd(sim):
    client = sim.operator
    async with sim.qkd.hold(DEAD, "node-2"):
        await wait_for_root(sim)
        first = await read_root(sim)
        assert (first.grade, first.qkd_key_ids) == (Grade.PQC, ())
        assert "KME" in first.fallback
        await client.create_key("plain")
        await client.create_key("hopeful", prefer_qkd=True)
        early = {key: await client.encrypt(key, b"attack at dawn") for key in ("plain", "hopeful")}
        assert early["plain"].grade is Grade.PQC
        with pytest.raises(GradeTooLow):
            await client.create_key("demanding", required_grade=Grade.QKD_PQC)

    await wait_for_root(sim, first.epoch + 1)
    second = await read_root(sim)
    assert (second.grade, len(second.qkd_key_ids)) == (Grade.QKD_PQC, 1)
    assert (await client.create_key("demanding", required_grade=Grade.QKD_PQC)).primary_version == 1
    await asyncio.sleep(10)
    assert [version.grade for version in await client.list_versions("hopeful")] == [Grade.PQC, Grade.QKD_PQC]
    assert (await client.get_key("plain")).version_count == 1
    audited = [(record.method, record.principal, record.resource) for record in await list_mutations(sim)]
    assert audited.count(("rotate_key", "qkms:qkd-resumed", "keys/hopeful")) == 1
    assert ("qkd_fell_back", "cluster", f"rootEpochs/{first.epoch}") in audited
    assert ("qkd_resumed", "cluster", f"rootEpochs/{second.epoch}") in audited
    assert (await client.rotate_key("plain")).version.grade is Grade.QKD_PQC
    for key, encrypted in early.items():
        assert (await client.decrypt(key, encrypted.ciphertext)).plaintext == b"attack at dawn"


@simulated(nodes=2, policy="prefer_qkd", configure=change_root(policy="pqc_only"), ready=False)
async def test_pqc_only_does_not_wait_for_the_configured_kmes(sim):
    async with sim.qkd.hold(DEAD, "node-1", "node-2"):
        await wait_for_root(sim)
        root = await read_root(sim)
        assert (root.grade, root.fallback) == (Grade.PQC, "")
        await sim.operator.create_key("early")
        assert (await sim.operator.encrypt("early", b"x")).grade is Grade.PQC
