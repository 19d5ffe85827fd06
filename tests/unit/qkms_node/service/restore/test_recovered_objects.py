"""A KMIP object that comes back from a backup serves its client again, unless that had withdrawn it."""

import io
from datetime import UTC, datetime, timedelta

import pytest

from basics.eventually import eventually
from protocols.frontend_node import frontend_node
from protocols.kmip_objects import ACTIVE, because, read_values
from qkms_client import AuditChain
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.kmip.enumerations import RevocationReason
from qkms_node.frontends.kmip.names import Operation, State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, SUPPORTED, cluster_version

pytestmark = [pytest.mark.node, pytest.mark.slow]

SECRET = b"a long passphrase for backups"
DATA = Item(Tag.DATA, Type.BYTES, bytes(16))


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    ("reason", "state"),
    [
        (None, State.ACTIVE),
        (RevocationReason.SUPERSEDED, State.DEACTIVATED),
        (RevocationReason.KEY_COMPROMISE, State.COMPROMISED),
    ],
)
async def test_enable_returns_an_object_to_its_state(tmp_path, reason, state, is_deleted):
    async with frontend_node(tmp_path) as node:
        kms = node.admin
        kmip = node.kmip
        store = node.node.node.base.store
        assert await store.wait_for(lambda ledger: cluster_version(ledger) >= RELEASE_0_5, patient(5))
        uid = await kmip.create(ACTIVE)
        file = io.BytesIO()
        encrypted = await kmip.call(Operation.ENCRYPT, uid, DATA)
        await kms.save_backup(file.write, passphrase=SECRET, argon2_memory_kib=8192)
        if reason is None:
            await kms.disable_version(uid.value, 1)
        else:
            await kmip.call(Operation.REVOKE, uid, because(reason))
        await kms.destroy_version(uid.value, 1, grace=timedelta(0))
        if is_deleted:
            await kms.delete_key(uid.value)
        lines = [record.line + b"\n" async for record in kms.query_audit(AuditChain.MUTATIONS)]
        (log := tmp_path / "mutations.jsonl").write_bytes(b"".join(lines))

        options = {
            "passphrase": SECRET,
            "replace_destroyed": True,
            "audit": [log] if is_deleted and state is State.COMPROMISED else [],
        }
        [version] = (await kms.recover_versions(file, "node-1", [uid.value], **options)).versions
        assert ("as it was in the backup" in version.note) == (state is State.ACTIVE)
        assert version.deactivated == (state is State.DEACTIVATED)
        assert await read_values(kmip, uid, "State") != [State.ACTIVE]
        await kms.enable_key(uid.value)
        if state is not State.COMPROMISED:
            await kms.enable_version(uid.value, 1)
            assert (await kmip.call(Operation.DECRYPT, *encrypted.value)).get(Tag.DATA) == DATA
        assert await read_values(kmip, uid, "State") == [state]
        if state is State.ACTIVE:
            await kmip.call(Operation.ENCRYPT, uid, DATA)


@pytest.mark.parametrize("skips", [False, True])
async def test_a_restore_keeps_a_later_revoke_unless_it_is_skipped(tmp_path, tmp_path_factory, skips):
    file = io.BytesIO()
    async with frontend_node(tmp_path_factory.mktemp("lost")) as node:
        store = node.node.node.base.store
        assert await store.wait_for(lambda ledger: cluster_version(ledger) == SUPPORTED, patient(5))
        uid = await node.kmip.create(ACTIVE)
        encrypted = await node.kmip.call(Operation.ENCRYPT, uid, DATA)
        await node.admin.save_backup(file.write, passphrase=SECRET, argon2_memory_kib=8192)
        until = datetime.now(UTC) + timedelta(milliseconds=1)
        await eventually(lambda: datetime.now(UTC) > until + timedelta(milliseconds=2))
        await node.kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
        await node.kmip.call(Operation.DESTROY, uid)
        lines = [record.line + b"\n" async for record in node.admin.query_audit(AuditChain.MUTATIONS)]
        (log := tmp_path / "mutations.jsonl").write_bytes(b"".join(lines))
    async with frontend_node(tmp_path) as node:
        options = {"passphrase": SECRET, "audit": [log], "audit_until": until, "revoke_lost_cas": False}
        planned = await node.admin.plan_restore(file, "node-1", **options)
        skipped = [each.number for each in planned.later if each.kept and skips]
        await node.admin.restore_backup(file, "node-1", skip_records=skipped, **options)
        if not skips:  # Destroy has disabled the version too
            await node.admin.enable_version(uid.value, 1)
        assert await read_values(node.kmip, uid, "State") == [State.ACTIVE if skips else State.DEACTIVATED]
        assert (await node.kmip.call(Operation.DECRYPT, *encrypted.value)).get(Tag.DATA) == DATA
