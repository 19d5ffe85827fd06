"""Recovery shares and backups through the SDK, over real gRPC: successful and refused recoveries."""

import asyncio
import io
import itertools
import uuid
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from basics.eventually import eventually
from one_node.local_node import LocalNode, local_node
from one_node.root_waits import recoverable
from qkms.crypto.backup import preamble, wrap_file_key
from qkms.crypto.kem import HybridPrivateKey
from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import cluster_pb2_grpc
from qkms_chaos.canary import search_tree
from qkms_client import AsyncClient
from qkms_client import errors as e
from qkms_client.backups.backup_file import join_share_texts, open_backup, read_info, verify
from qkms_client.backups.backup_signer import UNCHECKED
from qkms_client.types import EpochState, NodeStatus
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import SealSection

pytestmark = [pytest.mark.node, pytest.mark.slow]

PEERS = SealSection(mode="peers")
PASSPHRASE = b"a long passphrase for backups"
CHEAP = 8192


async def settled(kms: AsyncClient, epoch: int = 1) -> NodeStatus:
    """Returns the status once epoch `epoch` or a later one is active, open, and the only one in use."""
    while True:
        status = await kms.status("node-1")
        root = status.root
        active = root is not None and root.epoch >= epoch and root.state is EpochState.ACTIVE
        if active and not status.seeding and len(status.epoch_uses) == 1:
            return status
        await asyncio.sleep(0.02)


async def saved(kms: AsyncClient, passphrase: bytes | None) -> bytes:
    file = io.BytesIO()
    await kms.save_backup(file.write, passphrase=passphrase, argon2_memory_kib=CHEAP)
    return file.getvalue()


@pytest.mark.parametrize("spoilt", ["mlkem", "x25519"])
async def test_an_invalid_recovery_key_is_refused(tmp_path: Path, spoilt: str) -> None:
    public = HybridPrivateKey.generate().public
    halves = {"mlkem": public.mlkem, "x25519": public.x25519}
    halves[spoilt] = {"mlkem": b"\xff" * 1184, "x25519": bytes(32)}[spoilt]
    key = pb.RecoveryKey(set_id="00112233445566aa", threshold=2, share_count=3, public_key=halves)
    async with local_node(tmp_path) as node, node.channel() as channel:
        stub: Any = cluster_pb2_grpc.ClusterServiceStub(channel)
        with pytest.raises(grpc.aio.AioRpcError, match=r"recovery\.public_key"):
            await stub.SetRecovery(pb.SetRecoveryRequest(request_id=str(uuid.uuid4()), recovery=key))
        with node.node.base.store.view() as state:
            assert not state.recovery


async def test_a_recovery_secret_is_refused_without_a_root_with_qkd_or_with_another_length(tmp_path: Path) -> None:
    public = HybridPrivateKey.generate().public
    halves = {"mlkem": public.mlkem, "x25519": public.x25519}
    key = pb.RecoveryKey(set_id="00112233445566aa", threshold=2, share_count=3, public_key=halves)
    async with local_node(tmp_path) as node, node.channel() as channel, AsyncClient(node.profile()) as kms:
        await settled(kms)
        stub: Any = cluster_pb2_grpc.ClusterServiceStub(channel)
        for size, epoch, reported in (
            (32, 1, "cannot hold"),
            (32, 0, "cannot hold"),
            (31, 1, "31"),
            (0, 1, "0 bytes"),
        ):
            request = pb.SetRecoveryRequest(
                request_id=str(uuid.uuid4()), recovery=key, secret=bytes(size), secret_epoch=epoch
            )
            with pytest.raises(grpc.aio.AioRpcError, match=reported):
                await stub.SetRecovery(request)
        assert not (await kms.get_recovery()).set_id


async def test_shares_open_a_cluster_that_lost_every_root(tmp_path: Path, skipped_pauses) -> None:
    async with local_node(tmp_path, seal=PEERS) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        await kms.create_key("payments")
        sealed = (await kms.encrypt("payments", b"data")).ciphertext
        shares = await kms.init_recovery(5, 3)
        await recoverable(kms)
        await kms.rotate_root()
        assert (await settled(kms, 2)).epoch_uses[0].recoverable, "without needing the shares again"
        root = bytes(next(iter(node.roots()._roots.values())).reveal())
        ledger = node.ledger()
    async with local_node(tmp_path, seal=PEERS, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        with skipped_pauses(), pytest.raises(e.RootNotReady):
            await kms.decrypt("payments", sealed, timeout=patient(1))
        for texts, reported in (
            (shares.texts[:2], "3 are required"),
            ([*shares.texts[:2], shares.texts[2][:-1] + ("a" if shares.texts[2][-1] != "a" else "b")], "number 3"),
            (["nonsense"], "begin with"),
        ):
            with pytest.raises(e.RecoveryFailed, match=reported):
                await kms.open_recovery("node-1", texts)
        assert await kms.verify_recovery(shares.texts[2:]) == (2,)
        assert (await kms.status("node-1")).open_epochs == ()
        assert await kms.open_recovery("node-1", [shares.texts[i] for i in (4, 0, 2)]) == (2,)
        assert (await kms.decrypt("payments", sealed)).plaintext == b"data"
    canaries = {"root": root} | {f"share {i}": text.encode() for i, text in enumerate(shares.texts)}
    assert search_tree(tmp_path / "data", canaries) == []


async def test_replaced_shares_open_nothing(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        old = await kms.init_recovery(3, 2)
        with pytest.raises(e.RecoveryConflict):
            await kms.init_recovery(3, 2)
        new = await kms.init_recovery(3, 2, replace=old.set_id)

        async def has_only_a_new_root():
            return (await kms.get_recovery()).epochs == (2,)

        await eventually(has_only_a_new_root)
        with pytest.raises(e.RecoveryFailed, match=f"current set is {new.set_id}"):
            await kms.verify_recovery(old.texts)
        with pytest.raises(e.RecoveryFailed, match="different sets"):
            await kms.verify_recovery([old.texts[0], new.texts[1]])
        assert await kms.verify_recovery(new.texts[:2]) == (2,)
        for shares, threshold in ((3, 1), (2, 3), (256, 2)):
            with pytest.raises(ValueError, match="at least 2"):
                await kms.init_recovery(shares, threshold)


async def test_a_sealed_node_accepts_no_roots_and_supplies_no_backup(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        shares = await kms.init_recovery(3, 2)
        await recoverable(kms)
        await kms.seal("node-1")
        with pytest.raises(e.Sealed):
            await kms.open_recovery("node-1", shares.texts)
        with pytest.raises(e.Sealed):
            await saved(kms, None)


@pytest.fixture
async def source(tmp_path: Path) -> AsyncIterator[tuple[LocalNode, AsyncClient]]:
    async with local_node(tmp_path / "source") as node, AsyncClient(node.profile()) as kms:
        await settled(kms)
        yield node, kms


@pytest.mark.parametrize("same_cluster", [True, False])
@pytest.mark.parametrize("by_passphrase", [True, False])
async def test_a_backup_restores_into_a_new_cluster_and_not_into_another(
    source: tuple[LocalNode, AsyncClient], tmp_path: Path, by_passphrase: bool, same_cluster: bool
) -> None:
    node, kms = source
    shares = (await kms.init_recovery(3, 2)).texts[1:]
    await recoverable(kms)
    await kms.create_key("payments")
    sealed = [(await kms.encrypt("payments", b"first")).ciphertext]
    await kms.rotate_root()
    await settled(kms, 2)
    await kms.rotate_key("payments")
    sealed.append((await kms.encrypt("payments", b"second")).ciphertext)
    for number in range(20):
        await kms.create_key(f"key-{number}", labels={"pad": "x" * 60})
    file = await saved(kms, PASSPHRASE if by_passphrase else None)
    root = bytes(next(iter(node.roots()._roots.values())).reveal())
    await kms.create_key("after-the-backup")
    key: dict[str, Any] = (
        {"passphrase": PASSPHRASE} if by_passphrase else {"shares": shares, "ignore_signature": True}
    )

    check = verify(
        io.BytesIO(file), open_backup(io.BytesIO(file), key.get("passphrase"), key.get("shares", ()), UNCHECKED)
    )
    assert (check.info.key_count, check.size, check.info.cluster_id) == (21, len(file), "test")
    assert check.records > 5
    with pytest.raises(e.ClusterNotEmpty):
        await kms.restore_backup(io.BytesIO(file), "node-1", **key)
    assert (await kms.get_key("after-the-backup")).primary_version == 1, "nothing has changed"

    folder = tmp_path / "target"
    async with (
        local_node(folder, cluster_id="test" if same_cluster else "other") as target,
        AsyncClient(target.profile()) as other,
    ):
        await settled(other)
        result = await other.restore_backup(io.BytesIO(file), "node-1", **key)
        assert result.key_count == 21
        assert [(await other.decrypt("payments", c)).plaintext for c in sealed] == [b"first", b"second"]
        status = await settled(other, 3)
        assert status.epoch_uses[0].epoch == 3, "the new cluster's own root, with every version rewrapped under it"
        assert [(await other.decrypt("payments", c)).plaintext for c in sealed] == [b"first", b"second"]
        with pytest.raises(e.KeyNotFound):
            await other.get_key("after-the-backup")
        with pytest.raises(e.ClusterNotEmpty):
            await other.restore_backup(io.BytesIO(file), "node-1", **key)
        ledger = target.ledger()
    async with (
        local_node(folder, cluster_id="test" if same_cluster else "other", ledger=ledger) as target,
        AsyncClient(target.profile()) as other,
    ):
        assert [(await other.decrypt("payments", c)).plaintext for c in sealed] == [b"first", b"second"]
        assert await other.verify_recovery(shares) == (3,), "the recovery key was restored too"
    (tmp_path / "file").write_bytes(file)
    assert search_tree(tmp_path, {"root": root, "passphrase": PASSPHRASE}) == []


async def test_shares_open_no_backup_that_evades_the_signature_by_naming_no_recovery_set(
    source: tuple[LocalNode, AsyncClient],
) -> None:
    shares = (await source[1].init_recovery(3, 2)).texts
    wrapped = wrap_file_key(join_share_texts(shares).private.public, bytes(32), "test", "")
    forged = preamble(pb.BackupHeader(cluster_id="test", sealed_file_key=wrapped).SerializeToString())
    with pytest.raises(e.BackupInvalid, match="neither a passphrase nor a recovery set"):
        open_backup(io.BytesIO(forged), None, shares, UNCHECKED)


async def test_damaged_backups_and_wrong_keys_are_refused_offline_and_by_the_node(
    source: tuple[LocalNode, AsyncClient], tmp_path: Path
) -> None:
    _, kms = source
    await kms.create_key("payments")
    with pytest.raises(e.RecoveryFailed, match="no recovery key"):
        await saved(kms, None)
    file = await saved(kms, PASSPHRASE)
    assert read_info(io.BytesIO(file)).key_count == 1
    with pytest.raises(e.BackupInvalid, match="wrong passphrase"):
        open_backup(io.BytesIO(file), b"wrong", (), UNCHECKED)
    with pytest.raises(e.BackupInvalid, match="none was given"):
        open_backup(io.BytesIO(file), None, (), UNCHECKED)
    with pytest.raises(e.BackupInvalid, match="not a qkms backup"):
        read_info(io.BytesIO(b"something else"))
    opened = open_backup(io.BytesIO(file), PASSPHRASE, (), UNCHECKED)
    for damaged in (file[:-1], file + b"x", file[:-20] + bytes(20)):
        with pytest.raises(e.BackupInvalid, match="does not verify"):
            verify(io.BytesIO(damaged), opened)
    async with local_node(tmp_path / "target") as target, AsyncClient(target.profile()) as other:
        await settled(other)
        with pytest.raises(e.BackupNotAccepted, match="nothing has changed"):
            await other.restore_backup(io.BytesIO(file[:-1]), "node-1", passphrase=PASSPHRASE)
        await other.create_key("still-works")


async def test_a_backup_with_missing_records_changes_nothing(
    source: tuple[LocalNode, AsyncClient], tmp_path: Path
) -> None:
    node, kms = source
    await kms.create_key("payments")
    with node.node.base.store.view() as state:
        del state.versions["payments", 1]
    file = await saved(kms, PASSPHRASE)
    async with local_node(tmp_path / "target") as target, AsyncClient(target.profile()) as other:
        await settled(other)
        with pytest.raises(e.BackupNotAccepted, match="lacks version 1 of keys/payments; nothing has changed"):
            await other.restore_backup(io.BytesIO(file), "node-1", passphrase=PASSPHRASE)
        assert [key async for key in other.list_keys()] == []
        assert (await other.create_key("payments")).primary_version == 1


async def test_parts_of_a_restore_may_be_repeated_but_not_left_out(
    source: tuple[LocalNode, AsyncClient], tmp_path: Path
) -> None:
    from qkms.crypto.backup import handover
    from qkms.crypto.hybrid_encryption import encrypt_to
    from qkms.crypto.kem import HybridPublicKey

    _, kms = source
    await kms.create_key("payments")
    file = await saved(kms, PASSPHRASE)
    opened = open_backup(io.BytesIO(file), PASSPHRASE, (), UNCHECKED)
    async with local_node(tmp_path / "target") as target, target.channel() as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        known = await stub.GetRecovery(pb.GetRecoveryRequest())
        restore_id = str(uuid.uuid4())
        node_key = HybridPublicKey(known.node_key.mlkem, known.node_key.x25519)
        file_key = encrypt_to(node_key, opened.file_key, handover("test", "node-1", restore_id))
        cuts = [0, len(opened.before) + 100, len(opened.before) + 300, len(file)]
        parts = [
            pb.RestoreBackupRequest(
                restore_id=restore_id,
                sealed_file_key=file_key,
                offset=start,
                data=file[start:end],
                last=end == len(file),
            )
            for start, end in itertools.pairwise(cuts)
        ]
        with pytest.MonkeyPatch.context() as patch:  # an abandoned preparation is dropped
            patch.setattr("qkms_node.service.restore.preparation.KEEP_S", 0)
            await stub.PrepareRestore(pb.PrepareRestoreRequest(part=parts[0], dry_run=True))
            with pytest.raises(Exception, match="not in progress"):
                await stub.PrepareRestore(pb.PrepareRestoreRequest(part=parts[1], dry_run=True))
        with pytest.raises(Exception, match="PrepareRestore first"):
            await stub.RestoreBackup(parts[0])
        for part in (parts[0], parts[0], parts[1], parts[0], parts[1], parts[2], parts[2], parts[0]):
            await stub.PrepareRestore(pb.PrepareRestoreRequest(part=part))
        commit = pb.RestoreBackupRequest(restore_id=restore_id, prepared=True)
        with pytest.raises(Exception, match="not prepared"):
            await stub.RestoreBackup(commit)
        named = pb.RestoreBackupRequest(restore_id=restore_id)
        await stub.PrepareRestore(pb.PrepareRestoreRequest(part=named, options=pb.RestoreOptions()))
        for _ in range(2):
            assert (await stub.RestoreBackup(commit)).key_count == 1
