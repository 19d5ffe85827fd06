"""A restore to an earlier time loses no key version that a real folder has, and the status shows what is left."""

import asyncio
import io
import os
import pty
import re
import subprocess
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from basics.eventually import eventually
from one_node.backup_site import BackupSite, continue_alone
from one_node.local_node import local_node
from qkms.backups.signature import locate_signature
from qkms_client import AsyncClient, errors
from qkms_client.cli.commands.backups.backup_choice import choose_backup
from qkms_client.flows.recovery.restore import Restoring
from qkms_node.service.backups import continuous, schedule
from qkms_node.service.restore.commit import Restore

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


async def pass_time():
    """Returns a time between the changes so far and the next ones."""
    moment = datetime.now(UTC) + timedelta(milliseconds=1)
    await eventually(lambda: datetime.now(UTC) > moment + timedelta(milliseconds=2))
    return moment


@asynccontextmanager
async def restored(site, moment, **options):
    """Yields a client of a new cluster, and the report of its restore."""
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        site.new = node
        with choose_backup(site.folder, moment).open("rb") as file:
            result = await kms.restore_backup(
                file,
                "node-1",
                shares=site.shares.texts,
                ca=site.collect_cas().read_bytes(),
                segments=site.folder / "segments",
                audit=[site.folder / "audit"] * bool(site.list_audit()),
                audit_until=moment,
                **options,
            )
        yield kms, result.report


async def list_unfinished(kms):
    return [each.message for each in (await kms.status()).findings if each.code == "restore-unfinished"]


async def erase(site, key_id, number):
    await site.wait_until_written()
    await site.kms.destroy_version(key_id, number, grace=timedelta())
    await eventually(lambda: is_erased(site.kms, key_id, number))
    await site.wait_until_written()


async def is_erased(kms, key_id, number):
    return (await list_states(kms, key_id))[number] == "DESTROYED"


async def list_states(kms, key_id):
    return {each.version: each.state.name for each in await kms.list_versions(key_id)}


@pytest.mark.parametrize("copy_audit", [True, False])
async def test_later_versions_come_back_suspended_under_the_new_root(site, copy_audit):
    async with site.run(copy_audit=copy_audit) as kms:
        await kms.create_key("payments")
        await kms.create_key("lenient", allow_compromised_decrypt=True)
        await site.start()
        old = await kms.encrypt("payments", b"old")
        moment = await pass_time()
        await kms.rotate_key("payments")
        honest = await kms.encrypt("payments", b"honest")
        await site.wait_for_backup(kms.rotate_root)
        for _ in range(2):
            await kms.rotate_key("payments")
        await kms.compromise_version("payments", 3, reason="the intruder's")
        await kms.update_key("payments", min_decrypt_version=2)
        await kms.rotate_key("lenient")
        await kms.create_key("later")
        await site.wait_until_written()
    async with restored(site, moment) as (kms, report):
        assert report.later_versions == tuple(f"keys/payments/versions/{n}" for n in (2, 3, 4))
        assert [each.name for each in report.unapplied] == ["keys"]
        assert "`qkms backup recover FOLDER later lenient/versions/2`" in report.unapplied[0].text
        states = await list_states(kms, "payments")
        assert [states[n] for n in (2, 3, 4)] == ["SUSPENDED", "COMPROMISED", "SUSPENDED"]
        with pytest.raises(errors.VersionDisabled):
            await kms.decrypt("payments", honest)
        with pytest.raises(errors.VersionTooOld):
            await kms.decrypt("payments", old)
        assert (await kms.get_key("payments")).primary_version > 4
        with site.new.machine.view() as state:
            assert state.versions["payments", 2].epoch == state.active_epoch

        [finding] = await list_unfinished(kms)
        assert "keys/payments/versions/2, keys/payments/versions/4 suspended" in finding
        await kms.enable_version("payments", 2)
        assert (await kms.decrypt("payments", honest)).plaintext == b"honest"
        await kms.compromise_version("payments", 4, reason="the intruder's")
        assert await list_unfinished(kms) == []


async def test_a_state_without_a_signature_takes_access_away_but_adds_nothing(site):
    async with site.run(copy_audit=False) as kms:
        await kms.create_key("payments")
        await site.start()
        moment = await pass_time()
        await kms.rotate_key("payments")
        await kms.disable_key("payments")
        last = await site.wait_for_backup(kms.rotate_root)
    for path in site.list():
        if path >= last:
            locate_signature(path).unlink()
    async with restored(site, moment, revoke_lost_cas=False) as (kms, report):
        assert (await kms.get_key("payments")).state.name == "DISABLED"
        assert report.later_versions == ()
        assert "payments/versions/2" in str(report.unapplied)
        assert "may be forged" in str(report.warnings)


@pytest.mark.parametrize("copy_audit", [True, False])
async def test_the_keys_of_the_last_two_seconds_come_back(site, monkeypatch, copy_audit):
    async with site.run(copy_audit=copy_audit) as kms:
        await kms.create_key("first")
        await site.start()
        await site.wait_until_written()
        monkeypatch.setattr(continuous.ContinuousBackup, "find_gap", lambda _: asyncio.sleep(0, False))
        monkeypatch.setattr(continuous, "PERIOD_S", 3600)
        monkeypatch.setattr(schedule, "POLL_S", 3600)
        await asyncio.sleep(0.1)  # from now on, only the node's stop cuts a frame
        encrypted = {}
        for name in ("untouched", "rotated", "relaxed", "disabled"):
            await kms.create_key(name, rotation_period=timedelta(days=1))
            encrypted[name] = await kms.encrypt(name, b"data")
        moment = await pass_time()
        await kms.rotate_key("rotated")
        await kms.update_key("relaxed", allow_leases=True)
        await kms.disable_key("disabled")
        await kms.create_key("later")
    async with restored(site, moment) as (kms, report):
        assert report.lost == ()
        assert report.later_versions == ("keys/rotated/versions/2",)
        keys = {key.key_id: key async for key in kms.list_keys()}
        assert sorted(keys) == ["disabled", "first", "relaxed", "rotated", "untouched"]
        assert [name for name, key in keys.items() if key.state.name == "DISABLED"] == ["disabled", "relaxed"]
        assert keys["untouched"].next_rotation_time is not None
        for name, ciphertext in encrypted.items():
            await kms.enable_key(name)
            assert (await kms.decrypt(name, ciphertext)).plaintext == b"data"
            assert (await kms.decrypt(name, await kms.encrypt(name, b"new"))).plaintext == b"new"


async def test_later_versions_in_a_state_that_is_not_opened_are_named(site):
    async with site.run() as kms:
        await kms.create_key("payments")
        await site.start()
        await site.wait_until_written()
        moment = await pass_time()
        await kms.create_key("later")
        await site.wait_until_written()
        await kms.rotate_key("payments")
    async with restored(site, moment, folders=[], revoke_lost_cas=True) as (_, report):
        assert any("backup recover FOLDER later payments/versions/2`" in each.text for each in report.unapplied)


async def test_the_printed_command_and_the_status_cover_what_other_shares_would_open(site):
    async with site.run() as kms:
        for name in ("payments", "gone", "going", "retired"):
            await kms.create_key(name)
        await site.start()
        await site.wait_until_written()
        moment = await pass_time()
        for name in ("later", "later-gone"):
            await kms.create_key(name)
        for name in ("payments", "gone", "going", "retired", "retired"):
            await kms.rotate_key(name)
        await kms.destroy_version("retired", 2, grace=timedelta(days=1))
        encrypted = await kms.encrypt("gone", b"data")
        await site.wait_until_written()
        for name, days in (("gone", 0), ("later-gone", 0), ("going", 1)):
            await kms.erase_key(name, grace=timedelta(days=days))
        await site.wait_until_written()
    async with restored(site, moment, folders=[], revoke_lost_cas=True) as (kms, report):
        live, erased = (each.text for each in report.unapplied if each.name == "keys")
        assert "`going/versions/2 gone/versions/2 later-gone`" in erased
        [finding] = await list_unfinished(kms)
        assert "left keys/payments/versions/2, keys/retired/versions/3 in the backup folder" in finding
        recover = partial(site.run_command, site.new, "recover", site.folder, "--ca", site.collect_cas())
        done = await recover(*re.search("FOLDER (.*)`", live)[1].split())
        assert done.stdout.count("recovered, SUSPENDED") == 4, done.stderr
        await kms.enable_version("payments", 2)
        await kms.enable_version("retired", 3)
        assert await list_unfinished(kms) == []

        await kms.enable_key(await kms.restore_key("gone"))
        assert len(await list_unfinished(kms)) == 2, "it needs a rotation, and its later version"
        assert "recovered, SUSPENDED" in (done := await recover("gone/versions/2")).stdout, done.stderr
        await kms.enable_version("gone", 2)
        assert (await kms.decrypt("gone", encrypted)).plaintext == b"data"


@pytest.mark.parametrize("copy_audit", [True, False])
async def test_a_later_rotation_is_repeated_only_where_it_changes_no_results(site, copy_audit):
    async with site.run(copy_audit=copy_audit) as kms:
        await kms.create_key("payments")
        await kms.create_key("gone")
        await kms.create_key("pseudonyms", algorithm="HMAC_SHA256")
        await site.start()
        mac = await kms.mac("pseudonyms", b"ada")
        await site.wait_until_written()
        moment = await pass_time()
        for name in ("payments", "pseudonyms", "gone"):
            await kms.rotate_key(name)
        await kms.erase_key("gone", grace=timedelta())
        await site.wait_until_written()
    async with restored(site, moment) as (kms, report):
        assert (await kms.encrypt("payments", b"new")).version > 2
        assert await kms.mac("pseudonyms", b"ada") == mac
        assert {each.name for each in report.unapplied} - {"keys"} == {"keys/pseudonyms", "keys/gone"}


async def test_a_restore_notices_a_new_root_that_comes_before_its_response(site, monkeypatch):
    finish = Restore._finish

    async def finish_slowly(restore, request, progress):
        await finish(restore, request, progress)
        last = max(progress.upload.epochs)
        await restore._store.wait_for(lambda state: state.active_epoch > last, 30)

    monkeypatch.setattr(Restore, "_finish", finish_slowly)
    async with site.run() as kms:
        await kms.create_key("payments")
        await site.start()
        moment = await pass_time()
        await kms.rotate_key("payments")
        await site.wait_until_written()
    async with restored(site, moment) as (_, report):
        assert (report.rotations, report.unapplied) == ({"keys/payments": 1}, ())


async def test_a_node_of_0_13_gets_no_frame_from_after_the_time(site, monkeypatch):
    """It would ignore `spans_until`, and merge that frame."""
    prepare = Restoring._prepare
    spanning = []

    def as_in_0_13(restoring, request):
        spanning.append(request.segment.spans_until)
        response = yield from prepare(restoring, request)
        response.can_look_ahead = False
        return response

    monkeypatch.setattr(Restoring, "_prepare", as_in_0_13)
    async with site.run() as kms:
        await kms.create_key("first")
        await site.start()
        await site.wait_until_written()
        moment = await pass_time()
        await kms.create_key("later")
    async with restored(site, moment):
        assert spanning
        assert not any(spanning)


async def test_recover_finds_erased_versions_without_a_time(site):
    async with site.run(keep=5) as kms:
        await kms.create_key("payments")
        await site.start()
        encrypted = []
        for number in (1, 2, 3):
            encrypted.append(await kms.encrypt("payments", b"data"))
            await kms.rotate_key("payments")
            await erase(site, "payments", number)
            if number == 2:
                await site.wait_for_backup(kms.rotate_root)
        names = [f"payments/versions/{number}" for number in (1, 2, 3)]
        refused = await site.run_command(site.node, "recover", site.folder, *names)
        assert "--replace-destroyed" in refused.stderr
        unknown = await site.run_command(site.node, "recover", site.folder, "payments/versions/9")
        assert "no history in the folder has material" in unknown.stderr
        done = await site.run_command(site.node, "recover", site.folder, *names, "--replace-destroyed")
        assert done.stdout.count("recovered, SUSPENDED") == 3, done.stderr
        for number, ciphertext in enumerate(encrypted, 1):
            await kms.enable_version("payments", number)
            assert (await kms.decrypt("payments", ciphertext)).plaintext == b"data"


async def test_a_mistaken_restore_without_keys_does_not_block_the_folder(site):
    async with site.run() as kms:
        await site.start()
        keyless = site.node.ledger()
        await kms.create_key("payments")
        await site.wait_until_written()
    async with site.run(ledger=continue_alone(keyless)) as kms:
        await site.wait_for_passes()
        await site.wait_until_written()
    async with site.run("new"):
        done = await site.run_command(site.node, "restore", site.folder, "--ca", site.collect_cas())
        assert "1 key restored" in done.stdout, done.stderr


async def test_an_unknown_option_is_refused_by_its_name(site):
    async with site.run() as kms:
        for call in (kms.restore_backup, kms.plan_restore, partial(kms.recover_versions, names=["payments"])):
            with pytest.raises(TypeError, match="until"):
                await call(io.BytesIO(), "node-1", until=None)


def converse(command, *steps):
    """Runs a command at a terminal. Each step is a prompt, and a function from the output so far to the answer."""
    terminal, other_end = pty.openpty()
    output = ""
    with subprocess.Popen(
        command, stdin=other_end, stdout=other_end, stderr=other_end, start_new_session=True
    ) as process:
        os.close(other_end)
        try:
            for prompt, answer in (*steps, ("\0", None)):
                start = len(output)
                while prompt not in output[start:]:
                    output += os.read(terminal, 4096).decode()
                os.write(terminal, f"{answer(output)}\n".encode())
        except OSError:  # the command has ended
            pass
    os.close(terminal)
    return process.returncode, output


async def test_at_a_terminal_the_shares_are_typed_once_and_a_record_can_be_skipped(site):
    async with site.run() as kms:
        await kms.create_key("payments")
        await site.start()
        moment = await pass_time()
        await kms.disable_key("payments")
        await site.wait_until_written()
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        words = "restore", site.folder, "--audit-until", moment, "--ca", site.collect_cas()
        typed = [
            (f"Share {n + 1}", lambda _, text=text: text) for n, text in enumerate((*site.shares.texts[:2], ""))
        ]
        run = site.build_command(node, *words)
        code, output = await asyncio.to_thread(converse, run, *typed, ("Restore this state?", lambda _: ""))
        assert code == 2, output
        assert [key async for key in kms.list_keys()] == []

        skip = "Restore this state?", lambda shown: re.search(r"record (\d+): disable_key", shown)[1]
        code, output = await asyncio.to_thread(converse, run, *typed, skip, ("Restore this state?", lambda _: "y"))
        assert code == 0, output
        assert "1 key restored through node-1" in output
        assert (await kms.get_key("payments")).state.name == "ENABLED"
