"""The recipe of docs/develop/erasure.md, with the permissions that the page names."""

import re
from datetime import timedelta

import pytest

from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from qkms_client import AsyncClient, KeyState, VersionState
from qkms_client import Rule as PolicyRule
from qkms_client import errors as e
from qkms_client.console.keys.changes import of_key, of_version
from qkms_client.console.keys.key_states import explain_outage
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.adapter_guides import load_guide

pytestmark = [pytest.mark.node, pytest.mark.slow]


def test_an_erasure_can_be_repeated_and_spares_other_customers(tmp_path):
    allowed = ("keys.disable", "keys.destroy", "keys.delete", "keys.abort")
    rules = [
        Rule(actions=("*",), keys=("*",), principals=("*/shop",)),
        Rule(actions=allowed, keys=("customer-*",), principals=("*/job",)),
    ]
    with (
        MemoryServer(rules, timeout_s=patient(15)) as server,
        server.client("shop") as kms,
        server.client("job") as job,
    ):
        shop = load_guide("erasure.md", kms, tmp_path)
        erase = load_guide("erasure.md", job, tmp_path)["erase"]
        for customer in (1, 1, 2):
            shop["sign_up"](customer)
        erased, kept = (shop["encrypt_for"](customer, b"address") for customer in (1, 2))
        kms.rotate_key("customer-1")
        kms.stage_version("customer-1")

        before = kms.list_versions("customer-1")

        erase(1)
        due = kms.get_key("customer-1").erase_time
        assert round((due - before[0].create_time) / timedelta(hours=1)) == 24
        erase(1)
        with pytest.raises(e.KeyDisabled, match="is to be erased"):
            kms.decrypt("customer-1", erased)
        with pytest.raises(e.IllegalTransition, match="qkms keys restore customer-1"):
            kms.enable_key("customer-1")
        scheduled = kms.list_versions("customer-1", states=[VersionState.DESTROY_SCHEDULED])
        assert [each.destroy_time for each in scheduled] == [due] * 3

        kms.enable_key(kms.restore_key("customer-1"))
        assert kms.list_versions("customer-1") == before
        assert kms.decrypt("customer-1", erased).plaintext == b"address"

        job.erase_key("customer-1", grace=timedelta())  # in place of waiting for a day
        assert job.erase_key("customer-1").state is KeyState.DELETED
        with pytest.raises(e.KeyDeleted):
            kms.decrypt("customer-1", erased)
        with pytest.raises(e.KeyNotFound):
            erase(3)
        assert kms.decrypt("customer-2", kept).plaintext == b"address"


@pytest.mark.parametrize("action", ["keys.disable", "keys.destroy", "keys.delete", "keys.abort"])
def test_an_erasure_needs_the_permission_of_each_step(action):
    rules = [PolicyRule(("*",), ("*",)), PolicyRule((action,), ("*",), allow=False)]
    with MemoryServer(rules, timeout_s=patient(15)) as server, server.client("job") as job:
        job.stage_version(job.create_key("customer-1"))
        with pytest.raises(e.PermissionDenied, match=action):
            job.erase_key("customer-1")


def test_the_commands_show_the_date_and_cancel_the_erasure(qkms):
    qkms("keys", "create", "customer-1", "--deletion-protection")
    assert "DELETION_PROTECTED" in qkms("keys", "erase", "customer-1", code=3).stderr
    qkms("keys", "update", "customer-1", "--no-deletion-protection", "--yes")
    scheduled = qkms("keys", "erase", "customer-1", "--grace", "7d").stdout
    [day] = re.findall(r"will be erased at (.+)T", scheduled)
    assert day in qkms("keys", "get", "customer-1").stdout
    assert qkms("keys", "erase", "customer-1").stdout == scheduled
    assert "another grace period" in qkms("keys", "erase", "customer-1", "--grace", "1d", code=3).stderr
    assert day not in qkms("keys", "restore", "customer-1").stdout
    assert "name that version" in qkms("keys", "restore", "customer-1", code=3).stderr
    assert "KEY_NOT_FOUND" in qkms("keys", "erase", "custmer-1", code=3).stderr


async def test_the_console_shows_the_date_and_offers_only_to_restore(server):
    async with AsyncClient(server.profile("operator")) as kms:
        key = await kms.erase_key(await kms.create_key("customer-1"))
        versions = await kms.list_versions(key)
        assert f"erased at {key.erase_time:%Y-%m-%d}" in explain_outage(key, versions[0])
        assert of_version(kms, key, versions, versions[0], ()) == []
        [change] = of_key(kms, key, versions)
        assert (await change.run()).erase_time is None
