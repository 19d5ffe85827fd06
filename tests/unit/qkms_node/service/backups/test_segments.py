"""The segments of a node in this process: what is written, deleted and reported, also when the folder fails."""

import asyncio
import errno
import os
import shlex
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from basics.eventually import eventually
from one_node.backup_site import BackupSite
from qkms.backups.parts import parse_part
from qkms.backups.segment_files import read_segment
from qkms_client.backups.backup_file import read_info
from qkms_client.backups.inventory import take_inventory
from qkms_node.service.backups import audit_copy, buffer, continuous, retention, schedule
from qkms_node.service.backups.folder import BackupFolder

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


def read_epoch(path):
    with path.open("rb") as file:
        return read_info(file).active_epoch


async def test_changes_are_encrypted_and_no_file_is_extended(site):
    async with site.run() as kms:
        first = await site.start()
        written = {}
        for name in ("payments", "letters"):
            await kms.create_key(name)
            await site.wait_until_written()
            await site.wait_until_copied(name.encode())
            written = {path: path.read_bytes() for path in (*site.list_segments(), *site.list_audit())} | written
        assert (site.list(), read_segment(max(site.list_segments())).last.key_count) == ([first], 2)
        assert (await kms.status()).backup.unwritten_age.total_seconds() == 0
    assert written == {path: path.read_bytes() for path in written}
    assert b"payments" not in site.read_segment()
    assert {path.stat().st_mode & 0o777 for path in written} == {0o600}


@pytest.mark.parametrize("rotates_root", [False, True])
async def test_a_node_that_stops_writes_its_last_changes(site, monkeypatch, rotates_root):
    async with site.run() as kms:
        await site.start()
        for module in (continuous, audit_copy):
            monkeypatch.setattr(module, "PERIOD_S", 3600)
        await site.wait_for_passes()
        for name in ("POLL_S", "RETRY_S"):
            monkeypatch.setattr(schedule, name, 3600)
        if rotates_root:
            await kms.rotate_root()
            await eventually(lambda: site.node.machine._state.active_epoch > read_epoch(site.list()[0]))
        await kms.create_key("last")
    assert take_inventory(site.folder).histories[0].reaches[0].key_count == 1
    assert any(b"keys/last" in path.read_bytes() for path in site.list_audit())


async def test_a_folder_that_hangs_does_not_keep_the_process_from_ending(site, monkeypatch):
    ended = threading.Event()
    hanging = []

    def hang(*_):
        hanging.append(threading.current_thread())
        ended.wait()
        raise OSError(errno.EIO, "ended")

    try:
        async with site.run() as kms:
            await site.start()
            monkeypatch.setattr(BackupFolder, "require_identity", hang)
            await kms.create_key("last")
            await eventually(lambda: len(hanging) > 2)
        assert all(thread.daemon for thread in hanging)
    finally:
        ended.set()
        for thread in hanging:
            thread.join()


async def test_nothing_is_written_to_a_bare_mount_point_until_it_is_adopted(site):
    disk = site.home / "disk"
    async with site.run() as kms:
        await site.start()
        await site.wait_until_written()
        await site.wait_until_copied(b"report_backup")
        site.folder.rename(disk)
        site.folder.mkdir()
        await kms.create_key("first")
        await site.wait_for_failure("not the folder that this node has used")
        await site.wait_for_passes()
        site.folder.rmdir()
        disk.rename(site.folder)
        await site.wait_until_written()
        await site.wait_for_failure("")
        assert (len(site.list()), read_segment(site.list_segments()[-1]).last.key_count) == (1, 1)
        ledger = site.node.ledger()
    site.folder.rename(disk)
    site.folder.mkdir()
    async with site.run(ledger=ledger) as kms:
        await site.wait_for_failure("adopt this folder with")
        await site.wait_for_passes()
        assert not list(site.folder.iterdir())
        command = (await kms.status()).backup.failure.split("`")[1]
        await site.wait_for_backup(lambda: asyncio.to_thread(subprocess.run, shlex.split(command), check=True))
        await site.wait_for_failure("")


@pytest.mark.parametrize("offset", [200, -20], ids=["header", "frame"])
async def test_a_damaged_segment_is_made_up_for_with_a_full_backup(site, offset):
    async def flip():
        [path, *_] = (path for path in sorted(site.list_segments()) if read_segment(path).last.key_count == 1)
        data = bytearray(path.read_bytes())
        data[offset] ^= 1
        path.write_bytes(data)

    async with site.run() as kms:
        await site.start()
        for name in ("payments", "letters"):
            await kms.create_key(name)
            await site.wait_until_written()
        with (await site.wait_for_backup(flip)).open("rb") as file:
            assert read_info(file).key_count == 2


@pytest.mark.parametrize("overflows", [False, True])
@pytest.mark.parametrize("fault", ["full", "slow", "missing"])
async def test_a_failing_folder_stops_no_call_and_gets_the_changes_later(site, monkeypatch, fault, overflows):
    ended = threading.Event()
    away = site.home / "away"

    def sync(descriptor, sync=os.fsync):
        if not ended.is_set() and site.folder in Path(f"/proc/self/fd/{descriptor}").readlink().parents:
            if fault == "full":
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            ended.wait()
        sync(descriptor)

    limit = 5_000 if overflows else buffer.FRAMES_BYTES
    monkeypatch.setattr(schedule, "GAP_PAUSE_S", 0)
    async with site.run(copy_audit=False) as kms:
        await site.start()
        await site.wait_until_written()
        monkeypatch.setattr(buffer, "FRAMES_BYTES", limit)  # only now: the frame of the start may be larger
        monkeypatch.setattr(continuous, "PROMISE_S", 0.2)
        monkeypatch.setattr(os, "fsync", sync)
        if fault == "missing":
            site.folder.rename(away)
        try:
            for number in range(12):
                await kms.create_key(f"key-{number}")
                await eventually(lambda: not site.node.machine._state.changes.rows)
                assert 0 < site.read_metric("qkms_backup_buffered_bytes") <= limit
            await site.wait_for_failure(
                {"full": "No space", "slow": "do not reach", "missing": "No such file"}[fault]
            )
            age = (await kms.status()).backup.unwritten_age.total_seconds()
            assert 0 < age <= site.read_metric("qkms_backup_unwritten_seconds") + 0.001
        finally:
            ended.set()
        if fault == "missing":
            away.rename(site.folder)
        await site.wait_until_written()
        await site.wait_for_failure("")
        assert (len(site.list()) > 1) == overflows, "a gap, and only that, causes a full backup"
        assert len({parse_part(path).stem for path in site.list_segments()}) <= 2


async def test_deleted_segments_are_made_up_for_but_not_again_and_again(site, monkeypatch):
    async def delete():
        await site.kms.create_key(f"key-{len(site.list())}")
        await site.wait_until_written()
        shutil.rmtree(site.folder / "segments")

    monkeypatch.setattr(schedule, "GAP_PAUSE_S", 3600)
    async with site.run(keep=5):
        await site.start()
        await site.wait_for_backup(delete)
        await delete()
        await site.wait_for_passes()
        assert len(site.list()) == 2
        monkeypatch.setattr(schedule, "GAP_PAUSE_S", 0)
        await eventually(lambda: len(site.list()) == 3)


async def test_root_rotations_push_no_regular_backup_out_and_old_segments_leave(site, monkeypatch):
    monkeypatch.setattr(retention, "MAX_EXTRA", 1)
    async with site.run() as kms:
        regular = [await site.start(), await site.wait_for_backup(site.pass_interval)]
        first, second, _, newest = [await site.wait_for_backup(kms.rotate_root) for _ in range(4)]
        assert set(site.list()) == {*regular, first, second, newest}
        epoch = read_epoch(newest)
        assert epoch == read_epoch(regular[0]) + 4
        assert len({read_segment(path).header.active_epoch for path in site.list_segments()}) == 5
        regular = [await site.wait_for_backup(site.pass_interval) for _ in range(2)]
        assert site.list() == regular
        assert {read_segment(path).header.active_epoch for path in site.list_segments()} == {epoch}


async def test_retention_leaves_the_segments_that_continue_the_oldest_backup(site, monkeypatch):
    monkeypatch.setattr(continuous, "SEGMENT_S", 0)
    async with site.run() as kms:
        await site.start()
        for number in range(3):
            await kms.create_key(f"key-{number}")
            await site.wait_for_backup(site.pass_interval)
        await site.wait_until_written()
    with site.list()[0].open("rb") as file:
        oldest = read_info(file)
    assert min(read_segment(path).last.revision for path in site.list_segments()) in range(
        oldest.revision, oldest.revision + 3
    )
