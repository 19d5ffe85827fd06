"""A cluster that awaits its restore knows no revocations, so it lets no operator leave anything behind."""

import asyncio
import io

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE
from qkms_chaos.simulation.cluster.episodes.disasters import _lose
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import CertificateSelector, errors
from qkms_node.config.backup import BackupSection
from qkms_node.config.partners import PartnerSection
from qkms_node.config.sections import AccessSection, Rule
from simulations.directed import simulated, wait_for_root
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

REVOKED = type(OPERATOR)("operator", "revoked")


@pytest.mark.parametrize("has_approvers", [False, True])
def test_a_revoked_operator_changes_nothing_and_leaves_no_request_to_approve(tmp_path, has_approvers):
    approvers = []

    def configure(config):
        access = AccessSection(rules=(Rule(("*",), ("*",)),), approvers=tuple(approvers))
        return replace(config, access=access, backup=BackupSection(dir=tmp_path))

    @simulated(policy="pqc_only", spares=1, seal="typed passphrase", configure=configure)
    async def run(sim):
        await sim.operator.create_key("payments")
        await sim.connect(REVOKED).status()
        await sim.operator.revoke_certificates(CertificateSelector(principal=REVOKED.uri))
        await sim.operator.save_backup((file := io.BytesIO()).write, passphrase=PASSPHRASE, argon2_memory_kib=8192)
        for host in sim.hosts.values():
            _lose(host)
        sim.truth.lose_cluster()
        bob = type(OPERATOR)("operator", "bob")
        approvers.extend([OPERATOR.uri, bob.uri] * has_approvers)
        sim.install_initial(await_restore=True)
        sim.operator = sim.connect(OPERATOR)
        approvals = []
        sim.operator.wait_for_approvals(
            lambda name: approvals.append(asyncio.ensure_future(sim.connect(bob).approve(name)))
        )
        await wait_for_root(sim)

        revoked = sim.connect(REVOKED, ["node-1"])
        known = await revoked.get_topology()
        for call in (
            revoked.add_member("node-4", "node-4:9101", "node-4:9201", timeout=1),
            revoked.remove_member("node-3", timeout=1),
            revoked.set_topology(known.declared, expected_revision=known.revision, timeout=1),
            revoked.revoke_certificates(CertificateSelector(principal=bob.uri), timeout=1),
            revoked.init_recovery(3, 2, timeout=1),
            revoked.save_backup(io.BytesIO().write, passphrase=PASSPHRASE, argon2_memory_kib=8192, timeout=1),
            revoked.seal("node-1", timeout=1),
        ):
            with pytest.raises(errors.RootNotReady, match="until a backup is restored"):
                await call
        for listener in ("rpc", "crypto"):
            with pytest.raises(errors.RootNotReady, match="until a backup is restored"):
                await call_node("node-1", "KeyService/CreateKey", REVOKED, listener=listener, key_id="k")
        assert "awaits its restore" in (await revoked.status()).backup.failure

        await sim.operator.restore_backup(file, "node-1", passphrase=PASSPHRASE)
        with pytest.raises(errors.QkmsError, match="revoked on"):
            await revoked.list_members()
        await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201")

    run()


def test_the_report_names_a_duty_that_the_new_nodes_lack(tmp_path):
    bank = PartnerSection(id="bank", sae_id="theirs", local_sae_id="ours", kme_id="k", kme_url="https://127.0.0.1")
    sections = {"backup": BackupSection(dir=tmp_path), "partners": (bank,)}

    @simulated(policy="pqc_only", configure=lambda config: replace(config, **sections))
    async def run(sim):
        await sim.operator.create_key("payments")
        await asyncio.sleep(10)  # virtual time, in which the nodes record their settings
        await sim.operator.save_backup((file := io.BytesIO()).write, passphrase=PASSPHRASE, argon2_memory_kib=8192)
        for host in sim.hosts.values():
            _lose(host)
        sim.truth.lose_cluster()
        sections.update(backup=None, partners=())
        sim.install_initial(await_restore=True)
        sim.operator = sim.connect(OPERATOR)
        await wait_for_root(sim)
        result = await sim.operator.restore_backup(file, "node-1", passphrase=PASSPHRASE)
        assert [each.name for each in result.report.differences] == ["backup", "partners"]

    run()


def test_a_former_witness_gets_no_root():
    file = io.BytesIO()

    @simulated(policy="pqc_only", sites=Sites.parse("a:1 b:2 w:3!"))
    async def save(sim):
        await sim.operator.create_key("payments")
        await sim.operator.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8192)

    @simulated(seed=1, policy="pqc_only")
    async def restore(sim):
        with pytest.raises(errors.QkmsError, match=r"would go to node-3.* --site w --witness`"):
            await sim.operator.restore_backup(file, "node-1", passphrase=PASSPHRASE)
        await asyncio.sleep(10)
        assert len(sim.hosts["node-3"].node.base.roots.held()) == 1, "only the empty cluster's own root"

    save()
    restore()


def test_the_report_names_joined_sites_and_a_missing_link():
    file = io.BytesIO()

    @simulated(sites=Sites.parse("a:1 b:2 c:3", links="a-b b-c"))
    async def save(sim):
        await sim.operator.create_key("payments")
        await sim.operator.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8192)
        assert (await sim.operator.plan_restore(file, "node-1", passphrase=PASSPHRASE)).differences == ()

    @simulated(seed=1, sites=Sites.parse("a:1 b:2,3", links="a-b"))
    async def restore(sim):
        report = await sim.operator.plan_restore(file, "node-1", passphrase=PASSPHRASE)
        [sites] = (each for each in report.differences if each.name == "sites and links")
        assert sites.may_weaken
        assert not report.refusal
        assert sites.commands[-2] == "qkms sites move node-3 c"
        assert sites.commands[-1].startswith("qkms sites link b c ")

    save()
    restore()
