"""A restore finds the withdrawals in a real folder whichever audit files are left, or says what it cannot read."""

import asyncio
import io
import os
import random
import re
import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import click
import pytest
from cryptography import x509

from basics.eventually import eventually
from ledgers.ledger_world import request
from one_node.backup_site import BackupSite, continue_alone
from one_node.local_node import local_node
from qkms.backups.signature import locate_signature
from qkms_client import AsyncClient, errors
from qkms_client.backups.backup_file import open_backup
from qkms_client.backups.backup_signer import UNCHECKED, explain_doubt
from qkms_client.backups.inventory import take_inventory
from qkms_client.cli.commands.backups import backup_check, folder_report
from qkms_client.cli.commands.backups.backup_choice import choose_backup
from qkms_client.cli.printing.failure import UNTRUSTED
from qkms_node.config.sections import LimitsSection
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.certificates.matching import format_name, key_of
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.store.snapshot import restore
from qkms_node.service.restore.preparation import Preparation

pytestmark = [pytest.mark.node, pytest.mark.slow]

THIEF = Selector(principal="spiffe://test/service/thief", issued_before_ms=1)
KEYS = ("compromised", "disabled", "sound")


@pytest.fixture
def site(tmp_path, monkeypatch):
    return BackupSite(tmp_path, monkeypatch)


async def execute(site, command):
    await site.node.node.base.proposer.execute(command)
    await site.wait_until_written()


async def begin(site):
    """Creates what can be withdrawn. Returns by resource the withdrawal, and whether it is in force in a state."""
    for name in KEYS:
        await site.kms.create_key(name)
    await site.start()
    await execute(site, c.CreateToken(request(), "token", "bob", 10**9))
    await execute(site, c.CreateGrant(request(), "grant", "bob", ("crypto.decrypt",), KEYS, (), 10**9))
    await execute(site, c.CreatePolicy(request(), "ban", "", (RuleRecord(("*",), effect="deny"),)))
    return {
        format_name(THIEF): (c.RevokeCertificates(request(), THIEF), lambda x: key_of(THIEF) in x.revocations),
        "tokens/token": (c.RevokeToken(request(), "token"), lambda x: "token" not in x.tokens),
        "grants/grant": (c.RevokeGrant(request(), "grant"), lambda x: "grant" not in x.grants),
        "roles/out": (c.CreateRole(request(), "out", "", ("eve",), ("ban",)), lambda x: bool(x.roles)),
        "keys/compromised/versions/1": (
            c.CompromiseVersion(request(), "compromised", 1, "stolen"),
            lambda x: x.versions["compromised", 1].state is VersionState.COMPROMISED,
        ),
        "keys/disabled": (c.DisableKey(request(), "disabled"), lambda x: x.keys["disabled"].disabled),
    }


async def pass_time():
    """Returns a time between the changes so far and the next ones."""
    moment = datetime.now(UTC) + timedelta(milliseconds=1)
    await eventually(lambda: datetime.now(UTC) > moment + timedelta(milliseconds=2))
    return moment


async def send(site, method, backup, *arguments, **options):
    """Ignores the signature, because each of these nodes has a CA of its own."""
    options = {
        "shares": site.shares.texts,
        "segments": site.folder / "segments",
        "ignore_signature": True,
    } | options
    return await method(io.BytesIO(backup.read_bytes()), "node-1", *arguments, **options)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(each, marks=pytest.mark.soak) for each in range(2, 30))])
async def test_each_withdrawal_that_reached_the_folder_is_in_force_or_named(site, seed):
    draw = random.Random(seed)
    ledgers = []
    moments = []
    for turn in range(3):
        async with site.run(ledger=continue_alone(draw.choice(ledgers)) if turn else None, keep=1):
            if not turn:
                withdrawals = await begin(site)
                order = draw.sample(sorted(withdrawals), len(withdrawals))
            for name in order[turn::3]:
                ledgers.append(site.node.ledger())
                moments.append(await pass_time())
                await execute(site, withdrawals[name][0])
                if draw.random() < 0.4:
                    await site.wait_for_passes()
                    await site.wait_for_backup(site.pass_interval)
            await site.wait_until_written()
        site.clock.ahead_s = 0
    share = draw.choice((0.3, 0.7, 1))
    for path in site.list_audit():
        if draw.random() < share:
            path.unlink()
    for moment in (None, draw.choice(moments)):
        for history in (each for each in take_inventory(site.folder, moment).histories if each.reaches):
            home = site.home / f"new-{history.id}-{bool(moment)}"
            async with local_node(home) as node, AsyncClient(node.profile()) as kms:
                options = {"audit": [site.folder / "audit"] * bool(site.list_audit()), "audit_until": moment}
                report = (await send(site, kms.restore_backup, history.reaches[0].backup.path, **options)).report
                state = restore(node.ledger())
            named = {each.name for each in report.unapplied} | {x.resource for x in report.later if not x.kept}
            assert {name for name, (_, is_in_force) in withdrawals.items() if not is_in_force(state)} <= named
            assert "keys/sound" not in str(report)
            assert "not compared" not in str(report.warnings)


async def test_without_an_audit_copy_a_revocation_stays_unless_it_is_skipped(site):
    async with site.run(copy_audit=False):
        withdrawals = await begin(site)
        moment = await pass_time()
        for command, _ in withdrawals.values():
            await execute(site, command)
    async with local_node(site.home / "new") as node:
        words = "restore", site.folder, "--audit-until", moment, "--ignore-signature"
        planned = await site.run_command(node, *words, "--dry-run")
        [number] = re.findall(r"record (\d+): revoke_grant", planned.stdout)
        done = await site.run_command(node, *words, "--skip-record", number)
        assert done.returncode == 0, done.stderr
        state = restore(node.ledger())
    undone = [name for name, (_, is_in_force) in withdrawals.items() if not is_in_force(state)]
    assert undone == ["grants/grant"]
    async with local_node(site.home / "other") as node, AsyncClient(node.profile()) as kms:
        found = await send(site, kms.recover_versions, site.list()[0], ["compromised", "sound"], at=moment)
        assert ([each.state for each in found.versions], found.warnings) == (["COMPROMISED", "SUSPENDED"], ())


async def test_each_history_that_is_not_compared_gets_one_warning(site, monkeypatch):
    prepare = Preparation.prepare

    async def prepare_twice(*arguments):
        await prepare(*arguments)
        return await prepare(*arguments)

    async def prepare_as_before(*arguments):
        assert not arguments[-1].HasField("compared")
        (response := await prepare(*arguments)).ClearField("can_compare")
        return response

    async def plan():
        report = await send(site, site.kms.plan_restore, first)
        [warning] = [each for each in report.warnings if "is not compared" in each]
        return warning, format_name(THIEF) in [each.name for each in report.unapplied]

    async with site.run():
        await begin(site)
        [first] = site.list()
        survivor = site.node.ledger()
    async with site.run(ledger=continue_alone(survivor)) as kms:
        await execute(site, c.RevokeCertificates(request(), THIEF))
        [second] = set(site.list()) - {first}
        assert "continue-alone gave up whatever" in str((await send(site, kms.plan_restore, second)).warnings)
        await kms.init_recovery(3, 2, replace=site.shares.set_id)
        await execute(site, c.DisableKey(request(), "disabled"))
        monkeypatch.setattr(Preparation, "prepare", prepare_twice)
        warning, was_named = await plan()
        assert "needs shares" in warning
        assert was_named
        monkeypatch.setattr(Preparation, "prepare", prepare_as_before)
        with pytest.raises(errors.UpgradeRequired, match=r"before 0\.6\.0"):
            await plan()


async def test_a_saved_backup_from_before_retention_keeps_later_revocations(site):
    passphrase = b"a long passphrase"
    async with site.run(keep=1) as kms:
        await begin(site)
        with (saved := site.home / "saved.backup").open("wb") as file:
            await kms.save_backup(file.write, passphrase=passphrase, argon2_memory_kib=8192)
        await kms.create_key("between")
        await site.wait_until_copied(b"keys/between")
        await execute(site, c.RevokeCertificates(request(), THIEF))
        await site.wait_for_backup(site.pass_interval)
        options = {"passphrase": passphrase, "segments": None, "audit": [site.folder / "audit"]}
        with pytest.raises(errors.ExportInvalid, match=r"give its shares too.*would undo revoke_certificates"):
            await send(site, kms.plan_restore, saved, shares=(), **options)
        report = await send(site, kms.plan_restore, saved, **options)
        assert format_name(THIEF) in [each.name for each in report.applied]


def run_without_privileges(*words):
    """Without its capabilities, root is held to the permissions of its files like any owner."""
    confined = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    command = [*confined, Path(sys.executable).with_name("qkms"), "backup", *words]
    return subprocess.run(
        command, capture_output=True, text=True, env={"PATH": os.environ["PATH"], "HOME": "/none"}
    )


async def test_unreadable_or_missing_segments_fail_and_a_link_hides_no_signature(site):
    async with site.run():
        await begin(site)
        await site.wait_until_copied(b"policies/ban")
    (site.folder / "lost+found").mkdir(mode=0)
    check = "check", "--ca", site.collect_cas()
    assert run_without_privileges(*check, site.folder).returncode == 0
    (segments := site.folder / "segments").chmod(0o600)
    for command in (check, ["restore"]):
        done = run_without_privileges(*command, site.folder)
        assert done.returncode
        assert "Permission denied; run this as the node's user" in done.stderr
    segments.chmod(0o700)
    shutil.rmtree(segments)
    done = run_without_privileges(*check, site.folder)
    assert (done.returncode, "`audit` shows later changes" in done.stderr) == (UNTRUSTED, True)

    (link := site.home / "latest.backup").symlink_to(site.list()[0])
    locate_signature(site.list()[0]).write_text("{}")
    async with local_node(site.home / "new") as node:
        assert "nothing proves that a node wrote" in (await site.run_command(node, "restore", link)).stderr


async def test_a_backup_without_a_signature_under_the_profiles_ca_is_refused(site):
    async with site.run():
        await begin(site)
        await site.wait_until_written()
        recover = "recover", site.folder, "sound"
        assert (await site.run_command(site.node, *recover)).returncode == 0
        shutil.copytree(site.folder, copy := site.home / "copy")
        for signature in copy.glob("*.signature"):
            signature.unlink()
        for source in (copy, next(copy.glob("*.backup"))):
            unsigned = await site.run_command(site.node, "recover", source, "sound")
            assert unsigned.returncode == UNTRUSTED
            assert ".signature is missing" in unsigned.stderr
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        planned = await site.run_command(node, "restore", site.folder, "--dry-run")
        assert planned.returncode == 0
        assert "--ignore-signature" in planned.stderr
        foreign = await site.run_command(node, "restore", site.folder)
        assert foreign.returncode == UNTRUSTED
        assert re.search("(?s)is not from this CA.*what to do: .*--ignore-signature", foreign.stderr), (
            foreign.stderr
        )
        with pytest.raises(errors.KeyNotFound):
            await kms.get_key("sound")
        assert (await site.run_command(node, "restore", site.folder, "--ca", site.collect_cas())).returncode == 0
        assert (await kms.get_key("sound")).primary_version == 1


@pytest.mark.parametrize("words", [("restore",), ("recover", "sound")])
async def test_the_signature_is_checked_again_after_the_shares_are_typed(site, words):
    def type_shares(pipe, signature):
        with pipe.open("w") as typed:  # This waits until the command asks for them.
            signature.unlink()
            typed.write("\n".join(site.shares.texts))

    async with site.run() as kms:
        await kms.create_key("sound")
        backup = await site.start()
        os.mkfifo(pipe := site.home / "typed")
        _, refused = await asyncio.gather(
            asyncio.to_thread(type_shares, pipe, locate_signature(backup)),
            site.run_command(site.node, words[0], backup, *words[1:], "--share-file", pipe),
        )
    assert (refused.returncode, "nothing proves" in refused.stderr) == (UNTRUSTED, True), refused.stderr


async def test_the_sdk_takes_a_backup_for_shares_only_with_a_signature_under_the_profiles_ca(site):
    async with site.run() as kms:
        await kms.create_key("sound")
        first = await site.start()
        second = await site.wait_for_backup(site.pass_interval)
        shares = site.shares.texts
        recover = partial(kms.recover_versions, node="node-1", names=["sound"], shares=shares)
        plan = partial(kms.plan_restore, node="node-1", shares=shares)
        with first.open("rb") as file:
            assert (await plan(file)).restored["keys"] == 1
        stream = io.BytesIO(first.read_bytes())
        assert (await recover(stream, signature=locate_signature(first).read_bytes())).versions
        for call in (recover, plan):
            with pytest.raises(errors.BackupInvalid, match=r"no \.signature file"):
                await call(stream)
            with pytest.raises(errors.BackupInvalid, match="that of another file"):
                await call(stream, signature=locate_signature(second).read_bytes())
        swapped = open_backup(io.BytesIO(second.read_bytes()), None, shares, UNCHECKED)
        trusted = x509.load_pem_x509_certificates(kms.profile.read_ca())
        with first.open("rb") as file:
            assert "damaged or altered" in explain_doubt(file, swapped.info, swapped.before, None, trusted)
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        with second.open("rb") as file:
            with pytest.raises(errors.BackupInvalid, match="is not from this CA") as refused:
                await kms.restore_backup(file, "node-1", shares=shares)
            assert "ignore_signature=True" in refused.value.advice
            assert [key async for key in kms.list_keys()] == []
            assert (await kms.restore_backup(file, "node-1", shares=shares, ignore_signature=True)).key_count == 1


async def test_a_recovery_counts_against_the_limit_of_keys(site):
    async with site.run():
        await begin(site)
    async with (
        local_node(site.home / "new", limits=LimitsSection(max_keys=2)) as node,
        AsyncClient(node.profile()) as kms,
    ):
        with pytest.raises(errors.LedgerFull, match="this adds 3"):
            await send(site, kms.recover_versions, site.list()[0], KEYS)
        assert [key async for key in kms.list_keys()] == []
        for _ in range(2):
            await send(site, kms.recover_versions, site.list()[0], KEYS[:2])


async def test_a_read_error_or_a_broken_link_stops_a_restore_but_old_damage_does_not(site):
    async with site.run() as kms:
        await kms.create_key("payments")
        old = await site.start()
        new = await site.wait_for_backup(site.pass_interval)
        await kms.create_key("later")
        await site.wait_until_copied(b"later")
        await site.wait_until_written()
    newest_files = site.list_segments()[-1], site.list_audit()[-1]
    old.unlink()
    old.symlink_to(old)  # even root cannot read a loop
    with pytest.raises(click.UsageError, match="move it out of the folder"):
        choose_backup(site.folder, None)
    async with local_node(site.home / "new") as node, AsyncClient(node.profile()) as kms:
        with pytest.raises(errors.BackupInvalid, match="move it out of the folder"):
            await send(site, kms.recover_versions, new, ["payments"])
        old.unlink()
        old.write_bytes(b"damaged")
        assert (await send(site, kms.plan_restore, choose_backup(site.folder, None))).restored["keys"] == 2
        old.unlink()
        for link in (*newest_files, site.folder / "segments", site.folder / "audit"):
            link.rename(site.home / link.name)
            link.symlink_to("unmounted")
            for words in (("check", site.folder), ("restore", new)):
                done = await site.run_command(node, *words)
                assert done.returncode
                assert f"{link} is a link to unmounted" in done.stderr
            link.unlink()


async def test_each_backup_takes_the_shares_of_its_own_set(site):
    async with site.run(copy_audit=False) as kms:
        withdrawals = await begin(site)
        ledger = site.node.ledger()
        await execute(site, withdrawals["keys/disabled"][0])
    async with site.run(ledger=continue_alone(ledger), copy_audit=False) as kms:
        await site.wait_for_passes()
        new = await kms.init_recovery(3, 2, replace=site.shares.set_id)
        await site.wait_for_passes()
        await site.wait_until_written()
        backup = choose_backup(site.folder, None)
        report = await send(site, kms.plan_restore, backup, shares=new.texts, audit=())
        assert f"needs shares of recovery set {site.shares.set_id}" in str(report.warnings)
        report = await send(site, kms.plan_restore, backup, shares=[*site.shares.texts, *new.texts], audit=())
        assert "needs shares" not in str(report.warnings)
        assert "keys/disabled" in str(report)


async def test_a_slow_check_does_not_miss_what_nodes_write_meanwhile(site, monkeypatch):
    async with site.run() as kms:
        await begin(site)
        await site.wait_until_copied(b"policies/ban")
        live = site.copy_folder()
        for name in ("first", "second"):
            await pass_time()
            await kms.create_key(name)
            await site.wait_until_copied(f"keys/{name}".encode())

    def read_slowly(folder, **options):
        inventory = take_inventory(folder, **options)
        shutil.copytree(site.folder / "audit", folder / "audit", dirs_exist_ok=True)
        return inventory

    monkeypatch.setattr(folder_report, "_WRITING_MS", 0)
    monkeypatch.setattr(backup_check, "take_inventory", read_slowly)
    assert backup_check._check_folder(live, [], is_quiet=True)[0] == []
    [failure], _ = backup_check._check_folder(live, [], is_quiet=True)
    assert "`audit` shows later changes" in failure, "by now, their segments are really missing"
