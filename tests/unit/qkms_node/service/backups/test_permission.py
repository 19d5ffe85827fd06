"""`backup.save_to_recovery_key` suffices for a backup to the recovery key, and gives no way to read keys."""

import io
from datetime import UTC, datetime

import pytest

from one_node.local_node import ALICE, BOB, local_node
from qkms_client import AsyncClient, AuditChain, errors
from qkms_client.backups.backup_file import read_info
from qkms_node.config.sections import Rule

pytestmark = pytest.mark.node

RULES = (
    Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("backup.save_to_recovery_key",)),
)


async def test_a_job_saves_backups_that_it_cannot_open(tmp_path):
    async with (
        local_node(tmp_path, RULES) as node,
        AsyncClient(node.profile()) as operator,
        AsyncClient(node.profile(BOB)) as job,
    ):
        await operator.create_key("payments")
        shares = await operator.init_recovery(3, 2)
        file = io.BytesIO()
        assert (await operator.status()).backup.last_time is None
        await job.save_backup(file.write)
        assert read_info(file).recovery_set_id == shares.set_id
        assert read_info(file).create_time == (await operator.status()).backup.last_time <= datetime.now(UTC)
        calls = [each async for each in operator.query_audit(AuditChain.CALLS, principal=BOB.uri)]
        assert "PERMISSION_DENIED" not in {each.code for each in calls}
        [record] = [each async for each in operator.query_audit(AuditChain.MUTATIONS, principal=BOB.uri)]
        assert record.method == "report_backup"
        for refused in (
            job.save_backup(file.write, passphrase=b"a passphrase of its own", argon2_memory_kib=8192),
            job.init_recovery(3, 2, replace=shares.set_id),
            job.get_recovery(),
            job.restore_backup(file, "node-1", shares=shares.texts, ignore_signature=True),
        ):
            with pytest.raises(errors.PermissionDenied):
                await refused
