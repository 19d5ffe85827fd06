"""Scheduled backups of a node in this process: what is written, deleted and reported, also when things fail."""

import asyncio
import errno
import io
import math
import os
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from basics.eventually import eventually
from one_node.backup_site import BackupSite
from qkms.audit import MUTATIONS_GENESIS, Head, check_chain, fields_of, number_of
from qkms.backups.parts import parse_part
from qkms.backups.signature import locate_signature
from qkms.branches import MAX_STARTS
from qkms_client import AuditChain
from qkms_client.backups.backup_file import open_backup, read_info, verify
from qkms_client.backups.backup_signer import UNCHECKED
from qkms_node.ledger.commands import MarkBranch
from qkms_node.service.backups import folder, schedule

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


def read(path):
    return read_info(io.BytesIO(path.read_bytes()))


async def test_backups_begin_with_the_recovery_key_and_are_audited(site):
    async with site.run() as kms:
        await kms.create_key("payments")
        await site.wait_for_failure("no recovery key")
        assert (list(site.folder.glob("[!.]*")), site.read_metric("qkms_backup_age_seconds")) == ([], math.inf)
        made = await site.start()
        await site.wait_for_failure("")
        status = (await kms.status()).backup
        assert (status.last_time, status.interval) == (read(made).create_time, timedelta(hours=1))
        assert site.read_metric("qkms_backup_age_seconds") < 600
        assert site.read_metric("qkms_backup_interval_seconds") == 3600
        [record] = [each async for each in kms.query_audit(AuditChain.MUTATIONS, method="report_backup")]
        assert record.principal.endswith("/node/node-1")
    with made.open("rb") as file:
        assert verify(file, open_backup(file, None, site.shares.texts[:2], UNCHECKED)).info.key_count == 1
    assert {path.stat().st_mode & 0o777 for path in (made, locate_signature(made))} == {0o600}


async def test_retention_keeps_intact_backups_and_the_files_of_others(site):
    async with site.run():
        first = await site.start()
        others = [site.folder / "test-before-upgrade.backup", site.folder / first.name.replace("-r", "-r1")]
        for path in others:
            shutil.copy(first, path)
        second = await site.wait_for_backup(site.pass_interval)

        async def damage():
            second.write_bytes(second.read_bytes()[:-1])

        third = await site.wait_for_backup(damage)
        assert set(site.list()) == {first, second, third, *others}, "the damaged one does not count"
        fourth = await site.wait_for_backup(site.pass_interval)
        assert set(site.list()) == {third, fourth, *others}
        assert sorted(site.folder.glob("*.signature")) == [locate_signature(third), locate_signature(fourth)]


async def replace_shares(site):
    """Returns the backup with the new root that follows. There may be one before it, with the old root."""
    epoch = read(site.list()[-1]).active_epoch
    await site.kms.init_recovery(3, 2, replace=(await site.kms.get_recovery()).set_id)
    await eventually(lambda: read(site.list()[-1]).active_epoch > epoch)
    await site.wait_for_passes()
    return site.list()[-1]


async def test_a_restart_makes_no_backup_and_a_new_recovery_key_does(site):
    async with site.run():
        first = await site.start()
        ledger = site.node.ledger()
    async with site.run(ledger=ledger):
        await site.wait_for_passes()
        assert site.list() == [first]
        await replace_shares(site)
        extra = set(site.list()) - {first}
        assert site.shares.set_id not in {read(each).recovery_set_id for each in extra}
        third = await site.wait_for_backup(site.pass_interval)
        assert set(site.list()) == {first, *extra, third}


@pytest.mark.parametrize("remembered_sets", [64, 2])
async def test_replacing_the_shares_again_and_again_pushes_out_no_earlier_backup(
    site, monkeypatch, remembered_sets
):
    monkeypatch.setattr("qkms_node.ledger.backups.rules.MAX_RECORDS", remembered_sets)

    async with site.run() as kms:
        owners = {await site.start(), await site.wait_for_backup(site.pass_interval)}
        owners.add(await site.wait_for_backup(kms.rotate_root))
        flood = [await replace_shares(site) for _ in range(6)]
        assert set(site.list()) >= {*owners, flood[-1]}
        assert len(site.list()) == len(owners) + 3, "the first and the last two of the flood stay"
        regular = [await site.wait_for_backup(site.pass_interval) for _ in range(2)]
        assert site.list() == regular


async def test_neither_a_restored_nor_another_cluster_deletes_the_backups(site):
    async with site.run() as kms:
        await kms.create_key("payments")
        lost = [await site.start(), await site.wait_for_backup(site.pass_interval)]
        shares = site.shares.texts
    audit = set((site.folder / "audit").iterdir())
    async with site.run("new", keep=1) as kms:
        await site.start()
        for _ in range(3):
            other = await site.wait_for_backup(site.pass_interval)
        assert set(site.list()) == {*lost, other}
        file = io.BytesIO(lost[0].read_bytes())
        await kms.restore_backup(file, "node-1", shares=shares, ignore_signature=True, ignore_newer_backups=True)
        await eventually(lambda: read(site.list()[-1]).active_epoch > read(lost[0]).active_epoch)
        await site.wait_for_passes()
        assert read(site.list()[-1]).history == (await kms.status()).history.id
        newest = await site.wait_for_backup(site.pass_interval)
    assert set(site.list()) == {*lost, other, newest}
    assert audit < set((site.folder / "audit").iterdir())


async def test_a_deleted_backup_is_made_again_once_and_then_reported(site):
    async with site.run():
        first = await site.start()
        site.clock.ahead_s += 1
        first.unlink()
        await eventually(site.list)
        await site.wait_for_passes()
        await site.wait_for_failure("")
        [second] = site.list()
        second.unlink()
        await site.wait_for_failure("full backups keep vanishing")
        await site.wait_for_passes()
        assert site.list() == []
        await site.wait_for_backup(site.pass_interval)
        await site.wait_for_failure("")


async def test_a_node_waits_for_another_that_is_writing_but_not_for_one_that_crashed(site):
    async with site.run():
        first = await site.start()
        (partial := site.folder / ".test@node-2.partial").touch()
        await site.pass_interval()
        await site.wait_for_passes()
        assert site.list() == [first]
        await site.wait_for_backup(lambda: asyncio.to_thread(os.utime, partial, (0, 0)))
        assert not partial.exists()


async def test_a_clock_that_was_ahead_stops_no_backups(site):
    async with site.run(keep=1):
        site.clock.ahead_s = 1000 * 3_600
        await site.start()
        assert (await site.kms.status()).backup.last_time < datetime.now(UTC) + timedelta(hours=1)

        async def correct():
            site.clock.ahead_s = 0

        made = await site.wait_for_backup(correct)
        assert site.list() == [made]


@pytest.mark.parametrize("fault", ["full", "journal", "unreadable", "sealed"])
async def test_a_failure_is_reported_deletes_nothing_and_ends(site, monkeypatch, fault):
    def fill(descriptor, sync=os.fsync):
        if Path(f"/proc/self/fd/{descriptor}").readlink().name == ".test@node-1.partial":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        sync(descriptor)

    async with site.run(keep=1, copy_audit=False) as kms:
        await site.start()
        before = set(site.folder.glob("*.*"))
        with monkeypatch.context() as patch:
            if fault == "sealed":
                await kms.seal("node-1", even_if_last=True)
            elif fault == "full":
                patch.setattr(os, "fsync", fill)
            elif fault == "journal":
                patch.setattr(folder, "JOURNAL_RESERVE_BYTES", 2**60)
            else:
                patch.setattr(folder, "write_durably", lambda path, content: path.write_bytes(content[:-99]))
            await site.pass_interval()
            texts = {"full": "No space left", "unreadable": "does not read back"}
            await site.wait_for_failure(texts.get(fault, fault))
            await eventually(lambda: set(site.folder.glob("*.*")) == before)
        if fault == "sealed":
            await kms.unseal("node-1")
        await site.wait_for_failure("")
        assert len(site.list()) == 1
        assert not before & set(site.folder.glob("[!.]*"))


async def test_the_status_warns_while_four_more_backups_fit(site, monkeypatch):
    monkeypatch.setattr(schedule, "TIDY_S", 0.02)
    async with site.run() as kms:
        size = (await site.start()).stat().st_size
        usage = shutil.disk_usage

        async def wait_for(fitting, *texts):
            free = folder.JOURNAL_RESERVE_BYTES + int(fitting * size)
            monkeypatch.setattr(
                shutil, "disk_usage", lambda at: usage(at)._replace(free=free) if at == site.folder else usage(at)
            )

            async def is_shown():
                found = tuple(
                    each.message for each in (await kms.status()).findings if each.code == "backup-space"
                )
                return found == texts

            await eventually(is_shown)

        await wait_for(4.5, f"the backup folder {site.folder} has room for only 4 more full backups")
        await wait_for(5.5)


async def test_a_missing_folder_is_not_created(site):
    site.folder.rmdir()
    async with site.run() as kms:
        await kms.init_recovery(3, 2)
        await site.wait_for_failure(f"{site.folder}: No such file")
        await site.wait_for_passes()
        await site.wait_for_backup(lambda: asyncio.to_thread(site.folder.mkdir))
        await site.wait_for_failure("")


def read_audit(site):
    return [line for path in site.list_audit() for line in path.read_bytes().splitlines()]


@pytest.mark.parametrize("is_of_0_4", [False, True])
async def test_the_audit_copy_continues_after_a_torn_write_and_while_sealed(site, is_of_0_4):
    def has(resource):
        return any(resource in line for line in read_audit(site))

    async with site.run() as kms:
        await site.start()
        await kms.create_key("first")
        await eventually(lambda: has(b"keys/first"))
        ledger = site.node.ledger()
    whole = b"".join(line + b"\n" for line in read_audit(site))
    file = site.list_audit()[-1]
    if is_of_0_4:
        for path in site.list_audit():
            path.unlink()
        file = file.with_name(f"{parse_part(file).stem}-000000000001.jsonl")
        file.write_bytes(whole)
    file.write_bytes(torn := file.read_bytes()[:-20])
    async with site.run(ledger=ledger) as kms:
        await kms.seal("node-1", even_if_last=True)
        await kms.disable_key("first")
        await eventually(lambda: has(b"disable"))
    whole_lines = {line for line in read_audit(site) if line.endswith(b'"}')}
    check_chain(Head(0, MUTATIONS_GENESIS), sorted(whole_lines, key=number_of))
    assert not is_of_0_4 or file.read_bytes() == torn


async def test_the_audit_copy_goes_on_without_a_recovery_key(site):
    async with site.run() as kms:
        await site.start()
        with site.node.machine.view() as state:
            del state.recovery[site.shares.set_id]
        await kms.create_key("without-recovery")
        await eventually(lambda: any(b"without-recovery" in line for line in read_audit(site)))
    check_chain(Head(0, MUTATIONS_GENESIS), read_audit(site))


async def test_the_audit_copy_reaches_back_to_the_oldest_backup_only(site):
    async with site.run() as kms:
        await site.start()
        for number in range(4):
            await kms.create_key(f"key-{number}")
            await site.wait_for_backup(site.pass_interval)
        await eventually(lambda: fields_of(read_audit(site)[-1])["revision"] > read(site.list()[-1]).revision)
    revisions = [fields_of(line)["revision"] for line in read_audit(site)]
    assert 1 < revisions[0] <= read(site.list()[0]).revision + 1
    assert revisions == list(range(revisions[0], revisions[-1] + 1))


async def test_files_from_before_a_start_stay_unless_restarts_keep_retention_waiting(site, monkeypatch):
    async with site.run() as kms:
        await site.start()
        await kms.create_key("payments")
        await site.wait_for_backup(site.pass_interval)
        await site.wait_until_written()
        ledger = site.node.ledger()
    before = {*site.list(), *site.list_segments(), *site.list_audit()}
    monkeypatch.setattr(schedule, "CLONE_WAIT_S", 1800)
    async with site.run(ledger=ledger, keep=1):
        first = await site.wait_for_backup(site.pass_interval)
        assert before < set(site.folder.rglob("*"))
        for number in range(MAX_STARTS):
            await site.node.node.base.proposer.execute(MarkBranch(bytes([number]) * 6, is_fork=False, since_ms=0))
        second = await site.wait_for_backup(site.pass_interval)
        assert site.list() == [first, second]
