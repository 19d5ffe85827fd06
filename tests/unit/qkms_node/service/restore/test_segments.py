"""`qkms backup restore` of a folder with segments, from one node in this process to another."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from one_node.backup_site import BackupSite
from one_node.local_node import local_node
from qkms.backups.parts import parse_part
from qkms.backups.segment_files import read_segment, walk_frames
from qkms.crypto import segment
from qkms_client import AsyncClient, errors
from qkms_client.flows.recovery import restore as flow
from qkms_node.service.backups import capture as backup
from qkms_node.service.backups import continuous
from qkms_node.service.restore.preparation import Preparation

pytestmark = [pytest.mark.node, pytest.mark.slow]

KEYS = ("a", "b", "c")


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


async def fill(site, names=KEYS):
    """Gives each key a frame of its own."""
    for name in names:
        await site.kms.create_key(name)
        await site.wait_until_written()


def find_frame(path, key_count):
    with path.open("rb") as file:
        frames = walk_frames(file, len(read_segment(path).preamble), [])
        return next(frame for frame in frames if frame.head.key_count == key_count)


async def plan(site, backup=None, **options):
    with (backup or site.list()[0]).open("rb") as file:
        options = {"shares": site.shares.texts, "segments": site.folder / "segments"} | options
        report = await site.kms.plan_restore(file, "node-1", **options)
    return report, " ".join(each for each in report.warnings if "segment" in each)


async def test_a_folder_restores_what_followed_its_empty_backup_or_ends_at_a_time(site):
    async with site.run() as kms:
        await site.start()
        await fill(site, ["payments"])
        old = await kms.encrypt("payments", b"old")
        await kms.rotate_key("payments")
        new = await kms.encrypt("payments", b"new")
        await site.wait_until_written()
        before = datetime.now(UTC)
        await kms.destroy_version("payments", 1, grace=timedelta(0))
        await fill(site, ["later"])
        assert ", 2 keys" in (await site.run_command(site.node, "check", site.folder)).stdout
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        restore = ("restore", site.folder, "--ignore-signature")  # The new node has another CA.
        cut = json.loads(
            (await site.run_command(node, *restore, "--dry-run", "--json", "--audit-until", before)).stdout
        )
        assert (cut["restored"]["keys"], cut["versions"]) == (1, {"ACTIVE": 1, "DEACTIVATED": 1})
        alone = await site.run_command(node, *restore, "--dry-run", "--no-audit")
        assert ("keys 0" in alone.stdout, "also leaves out" in alone.stderr) == (True, True)
        done = await site.run_command(node, *restore)
        assert done.stdout.startswith("2 keys restored"), done.stderr
        assert "frames, up to revision" in done.stdout
        assert "Lost" not in done.stdout
        assert "segment" not in done.stderr
        assert (await kms.decrypt("payments", new)).plaintext == b"new"
        with pytest.raises(errors.VersionDestroyed):
            await kms.decrypt("payments", old)


async def test_versions_come_back_into_the_running_cluster(site, monkeypatch):
    monkeypatch.setattr("qkms_node.service.restore.recovery.ENTRY_BYTES", 1)
    async with site.run() as kms:
        await site.start()
        old = {}
        for key in ("payments", "letters"):
            await kms.create_key(key)
            old[key] = await kms.encrypt(key, b"old")
            await kms.rotate_key(key)
        await site.wait_until_written()
        before = datetime.now(UTC)
        await kms.compromise_version("letters", 2, reason="stolen")
        for key, number in (("payments", 1), ("letters", 1), ("letters", 2)):
            await kms.destroy_version(key, number, grace=timedelta(0))
        await kms.delete_key("letters")
        await kms.rotate_root()
        await site.wait_until_written()
        recover = ("recover", site.folder, "payments", "letters", "--at", before)
        refused = await site.run_command(site.node, *recover)
        assert (refused.returncode, "give --replace-destroyed" in refused.stderr) == (3, True), refused.stderr
        planned = await site.run_command(site.node, *recover, "--replace-destroyed", "--dry-run")
        assert "keys/payments/versions/1: would come back, SUSPENDED" in planned.stdout, planned.stderr
        with pytest.raises(errors.VersionDestroyed):
            await kms.decrypt("payments", old["payments"])
        done = json.loads((await site.run_command(site.node, *recover, "--replace-destroyed", "--json")).stdout)
        states = [(each["state"], each["added"]) for each in done["versions"]]
        assert states == [("SUSPENDED", True), ("COMPROMISED", True), ("SUSPENDED", True), ("ACTIVE", False)]
        await kms.enable_key("letters")
        for key, ciphertext in old.items():
            await kms.enable_version(key, 1)
            assert (await kms.decrypt(key, ciphertext)).plaintext == b"old"
        await kms.rotate_key("letters")
        assert [(await kms.encrypt(key, b"new")).version for key in old] == [2, 3]


async def test_damage_is_named_and_all_before_it_is_restored(site, monkeypatch):
    monkeypatch.setattr(flow, "PART_BYTES", 1_500)  # frames span parts
    async with site.run():
        await site.start()
        await fill(site)
        path = site.home / f"{parse_part(site.list_segments()[0]).stem}.segment"
        path.write_bytes(site.read_segment())
        copy = site.home / "segments" / path.name
        copy.parent.mkdir()
        whole = path.read_bytes()
        frame = find_frame(path, 2)
        head = frame.head
        start = frame.offset
        end = frame.offset + frame.head.size
        forger = segment.FrameCipher(bytes(32), bytes(32), b"")
        forged = forger.encrypt(bytes(head.body_bytes - 16), *head[2:])
        for content, keys, named in (
            (whole, 3, ""),
            (whole[: find_frame(path, 3).offset + 200], 2, ""),
            (whole[:start] + whole[end:], 1, "behind a gap"),
            (whole[: end - 20] + bytes(4) + whole[end - 16 :], 1, f"frame {head.counter} is damaged"),
            (whole[:start] + forged + whole[end:], 1, "is not used: it is forged"),
            (whole.replace(b"node-1", b"node-2", 1), 0, "is not used: it is forged"),
        ):
            copy.write_bytes(content)
            report, warnings = await plan(site, segments=copy.parent)
            assert report.restored["keys"] == keys, named
            assert (named in warnings and str(copy) in warnings) if named else not warnings, warnings
        copy.write_bytes(whole[:start] + forged + whole[end:])
        copy.with_stem(f"{copy.stem}_sorted_later").write_bytes(whole)
        report, warnings = await plan(site, segments=copy.parent)
        assert (report.restored["keys"], "is forged" in warnings, "gap" in warnings) == (3, True, False)


async def test_a_segment_to_the_recovery_key_needs_the_root(site, monkeypatch):
    monkeypatch.setattr(continuous, "SEGMENT_S", 0)
    async with site.run():
        await site.start()
        await fill(site, ["a"])
        monkeypatch.setattr(backup, "derive_branch", lambda _: bytes(32))
        await fill(site, ["b"])
        report, warnings = await plan(site)
        assert (report.restored["keys"], "is forged" in warnings) == (1, True)


async def test_the_audit_log_continues_after_the_segments_or_ends_before_them(site):
    async with site.run() as kms:
        await site.start()
        await fill(site, ["a"])
        await site.wait_until_copied(b"keys/a")
        old_audit = site.copy_folder("audit")
        await fill(site, ["b"])
        old_segments = site.copy_folder("segments")
        await kms.disable_key("b")
        await fill(site, ["c"])
        await site.wait_until_copied(b"keys/c")
        for audit in (old_audit, *old_audit.iterdir()):
            report, _ = await plan(site, audit=[audit])
            assert (report.restored["keys"], report.audit.records, report.lost) == (3, 0, ())
        report, _ = await plan(site, segments=old_segments, audit=[site.folder / "audit"])
        assert (report.restored["keys"], "keys/b" in [each.name for each in report.applied]) == (2, True)
        assert [each.name for each in report.lost] == ["keys/c"]


async def test_changes_under_a_new_root_need_its_backup(site):
    async with site.run() as kms:
        first = await site.start()
        await fill(site, ["a"])
        extra = await site.wait_for_backup(kms.rotate_root)
        await fill(site, ["b"])
        report, warnings = await plan(site, first)
        assert (report.restored["keys"], "need a newer backup" in warnings) == (1, True)
        report, warnings = await plan(site, extra)
        assert (report.restored["keys"], warnings) == (2, "")
        ciphertext = await kms.encrypt("a", b"x")
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        assert (await site.run_command(node, "restore", site.folder, "--ignore-signature")).returncode == 0
        assert (await kms.decrypt("a", ciphertext)).plaintext == b"x"


async def test_a_backup_of_an_older_node_is_continued(site, monkeypatch):
    prepare = Preparation.prepare
    capture = backup.Capture.__init__

    def capture_as_before(self, header, *rest):
        header.ClearField("position")
        capture(self, header, *rest)

    async def prepare_twice(*arguments):
        await prepare(*arguments)
        return await prepare(*arguments)

    async with site.run() as kms:
        await site.start()
        await fill(site, ["a"])
        with monkeypatch.context() as patch, (saved := site.home / "saved").open("wb") as file:
            patch.setattr(backup.Capture, "__init__", capture_as_before)
            await kms.save_backup(file.write)
        await fill(site, ["b"])
        monkeypatch.setattr(Preparation, "prepare", prepare_twice)
        report, warnings = await plan(site, saved, ignore_signature=True)
        assert report.restored["keys"] == 2
        assert not warnings
