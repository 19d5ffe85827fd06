"""`qkms backup check`, `restore` and `recover` of a folder with several histories, or with damage."""

import io
import json
import re
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import click
import pytest
from click.testing import CliRunner

from basics.eventually import eventually
from ledgers.ledger_world import request
from one_node.backup_site import BackupSite, continue_alone
from qkms.backups.segment_files import read_segment
from qkms.backups.signature import locate_signature
from qkms_client import errors
from qkms_client.backups.inventory import read_named_revision, take_inventory
from qkms_client.cli.commands.backups.backup_choice import choose_backup
from qkms_client.cli.main import main
from qkms_client.cli.printing.failure import UNTRUSTED
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.store.snapshot import restore
from qkms_node.service.backups import schedule

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


async def create(site, *names):
    for name in names:
        await site.kms.create_key(name)
        await site.wait_until_written()


def check(site, *options, path=None):
    words = ["backup", "check", str(path or site.folder), "--ca", str(site.collect_cas()), *options]
    return CliRunner().invoke(main, words, env={"QKMS_PROFILE": "", "HOME": "/none"})


async def outlive_fork(site):
    """Makes backups until retention has deleted the records around the history's start. Returns the last."""
    with site.node.machine.view() as state:
        history = state.history_id
    await eventually(lambda: any(read_named_revision(path) >= history for path in site.list()))
    await eventually(lambda: list(site.folder.glob(f"audit/test@{history}@*")))
    for name in "ab":
        await create(site, f"after-{history}-{name}")
        made = await site.wait_for_backup(site.pass_interval)
    await eventually(lambda: not list(site.folder.glob(f"audit/test@{history}@*@000000000001-*")))
    return made


async def test_what_continue_alone_gave_up_is_shown_warned_of_and_recovered(site):
    async with site.run() as kms:
        await site.start()
        await create(site, "payments")
        survivor = site.node.ledger()
        await kms.rotate_key("payments")
        lost = await kms.encrypt("payments", b"lost")
        selector = Selector(principal="spiffe://test/service/thief", issued_before_ms=1)
        await site.node.node.base.proposer.execute(c.RevokeCertificates(request(), selector))
        await create(site, "only-old")
        await site.wait_until_copied(b"only-old")
    async with site.run(ledger=continue_alone(survivor)) as kms:
        await create(site, "only-new")
        await site.wait_until_copied(b"only-new")
        await outlive_fork(site)
        checked = await site.run_command(site.node, "check", site.folder, "--json")
        old, new = (each["history"] for each in json.loads(checked.stdout) if each["history"])
        assert (checked.returncode, old["is_current"], new["is_current"], new["parent"]) == (0, False, True, 0)
        assert restore(survivor).revision == new["start"]["base_revision"] < old["revision"]

        planned = await site.run_command(site.node, "restore", site.folder, "--dry-run")
        assert f"using {new['backup']}" in planned.stderr
        assert "gave up the changes of history 0" in planned.stderr
        assert re.search("thief.*: revoked in history 0", planned.stdout)

        absent = await site.run_command(site.node, "recover", site.folder, "payments", "absent")
        assert (absent.returncode, "has material of keys/absent" in absent.stderr) == (3, True), absent.stderr
        with pytest.raises(errors.VersionLost):
            await kms.decrypt("payments", lost)
        done = await site.run_command(
            site.node, "recover", site.folder, "payments", "only-old", "only-new", "--json"
        )
        added = [each["name"] for each in json.loads(done.stdout)["versions"] if each["added"]]
        assert added == ["keys/only-old/versions/1", "keys/payments/versions/2"]
        await kms.enable_version("payments", 2)
        assert (await kms.decrypt("payments", lost)).plaintext == b"lost"
    assert "by continue-alone; forked from history 0 at revision" in check(site).stdout


async def erase(kms, name, *, is_active=True):
    if is_active:
        await kms.disable_version(name, 1)
    await kms.destroy_version(name, 1, grace=timedelta(0))


async def recover(site, source, *words):
    done = await site.run_command(site.node, "recover", source, *words, "--replace-destroyed", "--json")
    assert done.returncode == 0, done.stderr
    return {each["name"]: (each["state"], each["added"]) for each in json.loads(done.stdout)["versions"]}


async def test_a_compromise_that_was_given_up_survives_a_recovery(site):
    async with site.run() as kms:
        await site.start()
        await create(site, "a", "b", "sound")
        survivor = site.node.ledger()
        for name in "ab":
            await kms.compromise_version(name, 1)
        await create(site, "last")
        await site.wait_until_copied(b"keys/last")
    async with site.run(ledger=continue_alone(survivor)) as kms:
        await create(site, "only-new")
        await site.wait_until_copied(b"only-new")
        await outlive_fork(site)
        copy = site.copy_folder()
        for name in ("a", "b", "sound"):
            await erase(kms, name)
        expected = {"keys/a/versions/1": ("COMPROMISED", True), "keys/sound/versions/1": ("SUSPENDED", True)}
        for options in (["--dry-run"], []):
            assert await recover(site, copy, "a", "sound", "--no-audit", *options) == expected
        assert [each.state.name for each in await kms.list_versions("a")] == ["COMPROMISED"]
        assert await recover(site, choose_backup(copy, None), "b") == {"keys/b/versions/1": ("COMPROMISED", True)}


async def test_what_an_ancestor_gave_up_is_read_from_the_backups_beside_the_copies(site):
    async with site.run() as kms:
        await site.start()
        await create(site, "leaked")
        survivor = site.node.ledger()
        await kms.compromise_version("leaked", 1)
        await site.wait_until_copied(b"compromise_version")
    async with site.run(ledger=continue_alone(survivor)):
        await outlive_fork(site)
        survivor = site.node.ledger()
    async with site.run(ledger=continue_alone(survivor)):
        planned = await site.run_command(site.node, "restore", await outlive_fork(site), "--dry-run")
        assert "keys/leaked/versions/1: compromised in history 0" in planned.stdout


async def withdraw_and_outlive(site):
    """Compromises a version and revokes a thief, and lets retention pass both."""
    await site.kms.compromise_version("leaked", 1)
    await site.wait_until_copied(b"compromise_version")
    await create(site, "between")
    await site.wait_until_copied(b"keys/between")
    selector = Selector(principal="spiffe://test/service/thief", issued_before_ms=1)
    await site.node.node.base.proposer.execute(c.RevokeCertificates(request(), selector))
    await site.wait_until_copied(b"revoke_certificates")
    for name in "abc":
        await create(site, name)
        await site.wait_until_copied(f'keys/{name}"'.encode())
        await site.wait_for_backup(site.pass_interval)
    await eventually(lambda: not is_copied(site, b"keys/between"))


def is_copied(site, text):
    with suppress(FileNotFoundError):
        return any(text in path.read_bytes() for path in site.list_audit())
    return True


async def test_withdrawals_that_were_given_up_outlast_the_lost_nodes_retention(site):
    async with site.run() as kms:
        await site.start()
        await create(site, "leaked")
        survivor = site.node.ledger()
        await withdraw_and_outlive(site)
    async with site.run(ledger=continue_alone(survivor)) as kms:
        made = await outlive_fork(site)
        (link := site.home / "latest.backup").symlink_to(site.copy_folder() / made.name)
        planned = await site.run_command(site.node, "restore", link, "--dry-run")
        assert re.search("keys/leaked/versions/1: compromised in.*\n.*thief.*: revoked in", planned.stdout)
        assert "2 withdrawals of history 0 are not in force" in planned.stderr
        await erase(kms, "leaked")
        assert await recover(site, link, "leaked") == {"keys/leaked/versions/1": ("COMPROMISED", True)}


async def test_a_later_historys_defence_outlasts_its_retention(site):
    async with site.run() as kms:
        await kms.create_key("leaked")
        first = await site.start()
        await site.wait_until_copied(b"report_backup")
        survivor = site.node.ledger()
    moment = (datetime.now(UTC) + timedelta(milliseconds=1)).isoformat()
    async with site.run(ledger=continue_alone(survivor)):
        await eventually(lambda: len(site.list()) > 1)
        await withdraw_and_outlive(site)
        planned = await site.run_command(site.node, "restore", first, "--audit-until", moment, "--dry-run")
        kept = planned.stdout.partition("that stay in effect")[2].partition("that are undone")[0]
        assert re.findall(r"record \d+: (\w+)", kept) == ["compromise_version", "revoke_certificates"]
        assert "is not compared" not in planned.stderr


async def test_a_compromise_in_a_later_history_survives_a_recovery(site):
    async with site.run() as kms:
        await kms.create_key("leaked")
        first = await site.start()
        await create(site, "other")
        await site.wait_until_copied(b"keys/other")
    async with site.run("restored") as kms:
        file = io.BytesIO(first.read_bytes())
        await kms.restore_backup(
            file, "node-1", shares=site.shares.texts, ignore_signature=True, ignore_newer_backups=True
        )
        await create(site, "new")
        await kms.compromise_version("leaked", 1)
        await erase(kms, "leaked", is_active=False)
        await kms.delete_key("leaked")
        await site.wait_until_written()
        await site.wait_until_copied(b"delete_key")
        found = await recover(site, site.folder, "leaked", "--ignore-signature")  # The first node had another CA.
        assert found == {"keys/leaked/versions/1": ("COMPROMISED", True)}


async def test_a_rehearsal_is_told_from_a_restore_even_if_production_is_idle(site, monkeypatch):
    async with site.run() as kms:
        await kms.create_key("payments")
        first = await site.start()
        await site.wait_until_written()
        production = site.node.ledger()
    async with site.run("rehearsal") as kms:
        file = io.BytesIO(first.read_bytes())
        await kms.restore_backup(
            file, "node-1", shares=site.shares.texts, ignore_signature=True, ignore_newer_backups=True
        )
        await create(site, "trial")
    rehearsed = choose_backup(site.folder, None)
    assert rehearsed != first, "so far, it is a restore after a loss"
    monkeypatch.setattr(schedule, "TIDY_S", 0.02)
    before = set(site.list())
    async with site.run(ledger=production):
        await eventually(lambda: set(site.list()) - before)
        await site.wait_for_passes()
    [alive] = set(site.list()) - before
    with pytest.raises(click.UsageError, match=f"{alive.name}.* 1 key.*{rehearsed.name}.* 2 keys"):
        choose_backup(site.folder, None)
    assert "a restore will ask which" in check(site).stderr


async def test_the_backup_that_reaches_furthest_is_chosen(site):
    async with site.run() as kms:
        first = await site.start()
        await create(site, "a")
        with (site.folder / "saved.backup").open("wb") as file:
            await kms.save_backup(file.write, passphrase=b"a long passphrase", argon2_memory_kib=8192)
        await create(site, "b")
        assert choose_backup(site.folder, None) == first
        newest = await site.wait_for_backup(site.pass_interval)
        await create(site, "c")
    assert choose_backup(site.folder, None) == newest
    whole = newest.read_bytes()
    for size in (len(whole) - 100, 20):
        newest.write_bytes(whole[:size])
        assert choose_backup(site.folder, None) == first
        assert f"restore from: {first}" in check(site).stdout
    newest.write_bytes(whole[:-100])
    signature = locate_signature(newest).rename(site.home / "not yet copied")
    assert choose_backup(site.folder, None) == first
    signature.rename(locate_signature(newest))
    shutil.rmtree(site.folder / "segments")
    with pytest.raises(click.UsageError, match=f"{newest.name} cannot be read.*best other one: .*saved.backup"):
        choose_backup(site.folder, None)


async def test_check_fails_whenever_a_restore_would_lack_changes_or_is_old(site):
    site.clock.ahead_s = -240  # the certificate must have been valid then
    async with site.run():
        first = await site.start()
        await create(site, "a", "b", "c")
    assert [check(site, "--max-age", age).exit_code for age in ("3m", "0.001s")] == [0, UNTRUSTED]
    assert [check(site, "--max-age", age, path=first).exit_code for age in ("1h", "3m")] == [0, UNTRUSTED]
    paths = [path for path in sorted(site.list_segments()) if read_segment(path).last.key_count]
    for path in (paths[0], paths[-1]):
        whole = path.read_bytes()
        offsets = 0, 200, len(read_segment(path).preamble) + 9, len(whole) - 20, len(whole) - 1
        for damaged in (whole[:-1], *(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in offsets)):
            path.write_bytes(damaged)
            checked = check(site)
            assert (checked.exit_code, path.name in checked.stderr) == (UNTRUSTED, True)
        path.write_bytes(whole)
    whole = paths[0].read_bytes()
    paths[0].unlink()
    assert check(site).exit_code == UNTRUSTED
    paths[0].with_name(paths[0].name.replace("@node-1@", "@node-2@")).write_bytes(whole)
    paths[0].write_bytes(whole[:-20] + bytes(20 - 8) + whole[-8:])
    checked = check(site)
    assert (checked.exit_code, "is damaged" in checked.stderr) == (0, True), "another node has the frame"
    assert take_inventory(site.folder).histories[0].reaches[0].key_count == 3


async def test_a_recovery_that_exceeds_a_quota_changes_no_key(site):
    names = ["shop.a", "shop.b"]
    async with site.run() as kms:
        await kms.create_tenant("shop", max_keys=2)
        for name in names:
            await kms.create_key(name)
        file = io.BytesIO((await site.start()).read_bytes())
        for name in names:
            await kms.disable_version(name, 1)
            await kms.destroy_version(name, 1, grace=timedelta(0))
            await kms.delete_key(name)
        await kms.create_key("shop.c")
        options = {"shares": site.shares.texts, "ignore_signature": True, "replace_destroyed": True}
        with pytest.raises(errors.QuotaExceeded, match="the recovery adds 2"):
            await kms.recover_versions(file, "node-1", names, **options)
        assert [key.name async for key in kms.list_keys()] == ["keys/shop.c"]
        await kms.recover_versions(file, "node-1", names[:1], **options)
