"""The recipe of docs/develop/erasure.md, with the permissions that the page names."""

from datetime import timedelta

import pytest

from qkms_client import VersionState
from qkms_client import errors as e
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.adapter_guides import load_guide

pytestmark = [pytest.mark.node, pytest.mark.slow]


def test_an_erasure_can_be_repeated_and_spares_other_customers(tmp_path):
    allowed = ("keys.get", "keys.disable", "keys.destroy", "keys.delete", "keys.abort")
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

        assert [erase(1), erase(1)] == [False, False]
        with pytest.raises(e.KeyDisabled):
            kms.decrypt("customer-1", erased)
        scheduled = kms.list_versions("customer-1", states=[VersionState.DESTROY_SCHEDULED])
        assert [each.version for each in scheduled] == [1, 2]
        for version in scheduled:  # in place of waiting for a day
            kms.destroy_version(kms.restore_version(version), grace=timedelta())
        erase(1)

        assert [erase(1), erase(1)] == [True, True]
        with pytest.raises(e.KeyDeleted):
            kms.decrypt("customer-1", erased)
        assert kms.decrypt("customer-2", kept).plaintext == b"address"
