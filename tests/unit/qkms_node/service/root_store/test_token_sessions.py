"""Keys that share a label, sessions that a token closes, and PINs that it rejects."""

import asyncio
import dataclasses
import signal
import subprocess
import sys
from contextlib import suppress

import click
import pytest
from msgspec.structs import replace

from basics.eventually import eventually
from hsms import softhsm
from hsms.hanging_token import token as token
from one_node.local_node import local_node
from one_node.root_waits import settled
from qkms_client import AsyncClient
from qkms_client import errors as e
from qkms_client.cli.commands.cluster import seal as seal_commands
from qkms_client.cli.files import secrets
from qkms_client.cli.main import main
from qkms_node.keys.secret import RootSecret
from qkms_node.service.root_store import token_watch
from qkms_node.service.root_store.roots import RootStore, RootStoreError
from qkms_node.service.root_store.seals import hsm as token_seal
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.root_store.seals.seal import PinUnanswered, SealError
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.slow

LOG_IN = """
import sys, pkcs11
session = pkcs11.lib(sys.argv[1]).get_token(token_label="qkms").open(rw=True, user_pin=sys.argv[2])
"""
ADD_KEY = "session.generate_key(pkcs11.KeyType.AES, 256, label='qkms-root', store=True)\n"
"""Without CKA_ID, as 0.3.0 creates it."""


@pytest.fixture
def hsm(request):
    return request.getfixturevalue("token")


def administer(script):
    command = [sys.executable, "-c", LOG_IN + script, str(softhsm.module()), softhsm.PIN.decode()]
    return subprocess.check_output(command, text=True).split()


def open_store(folder, section):
    folder.mkdir(exist_ok=True)
    return RootStore(folder, SealFactory(section, "test", "node-1", folder=folder), "test", "node-1")


def count_logins(hsm):
    return (hsm.folder / "logins").stat().st_size


def lose_sessions(hsm):
    (hsm.folder / "lose").touch()


async def test_stores_open_among_keys_with_one_label(tmp_path, hsm):
    first = open_store(tmp_path / "first", hsm.section)
    await first.store(1, b"one", RootSecret(bytes(32)))
    audit_key = await first.encrypt_local(b"seeds", "audit")
    first.wipe()
    key_id = tmp_path / "first/roots.key-id"
    named = key_id.read_text()
    assert administer("print(session.get_key(label='qkms-root').id.hex())\n" + ADD_KEY * 2) == [named.strip()]

    key_id.unlink()  # as in a store of 0.3.0
    open_store(tmp_path / "first", hsm.section).wipe()
    assert key_id.read_text() == named

    second = open_store(tmp_path / "second", hsm.section)
    assert not (tmp_path / "second/roots.key-id").exists(), "it has taken a key without an id"
    assert await second.decrypt_local(audit_key, "audit") == b"seeds"
    second.wipe()

    rename = f"session.get_key(id=bytes.fromhex({named!r}))[pkcs11.Attribute.LABEL] = 'renamed'\n"
    assert administer(rename + "print(len(list(session.get_objects())))") == ["3"]
    for folder, held in (("first", [(1, b"one")]), ("second", [])):
        again = open_store(tmp_path / folder, hsm.section)
        assert (again.sealed, again.held()) == (False, held)
        again.wipe()


async def test_store_logs_in_again_with_its_pin_file(tmp_path, hsm):
    roots = open_store(tmp_path, hsm.section)
    audit_key = await roots.encrypt_local(b"seeds", "audit")
    lose_sessions(hsm)
    await roots.store(1, b"one", RootSecret(bytes(32)))
    lose_sessions(hsm)
    assert await roots.decrypt_local(audit_key, "audit") == b"seeds"
    assert count_logins(hsm) == 3

    hsm.section.secret_file.write_bytes(b"outdated")
    lose_sessions(hsm)
    for _ in range(3):
        await roots.check_token()
    assert "rejected the PIN" in roots.token_problem
    assert (count_logins(hsm), roots.held()) == (4, [(1, b"one")])
    hsm.section.secret_file.write_bytes(softhsm.PIN)
    await roots.check_token()
    assert roots.can_store
    roots.wipe()


@pytest.mark.node
async def test_node_serves_and_asks_for_the_pin_before_a_rotation(tmp_path, hsm, monkeypatch):
    monkeypatch.setattr(token_watch, "PERIOD_S", 0.05)
    monkeypatch.setattr(secrets, "read_secret", lambda *_: softhsm.PIN)
    section = replace(hsm.section, secret_file=None)
    async with local_node(tmp_path, seal=section) as node, AsyncClient(node.profile()) as kms:

        async def asks():
            return any("the PIN is needed" in each for each in (await kms.status("node-1")).warnings)

        async def rotated():
            return (await kms.status("node-1")).active_root.epoch == 2

        await kms.unseal("node-1", softhsm.PIN)
        await settled(kms)
        await kms.create_key("payments")
        lose_sessions(hsm)
        await eventually(asks)
        await kms.rotate_root(expected_epoch=1)
        with pytest.raises(e.UnsealRejected):
            await kms.unseal("node-1", b"mistyped")
        await kms.encrypt("payments", b"data")
        command = ["unseal", "--all", "--profile", str(write_profile(node.profile(), tmp_path / "profile.toml"))]
        await asyncio.to_thread(main, command, standalone_mode=False)
        await eventually(rotated)
        assert not await asks()


@pytest.mark.node
async def test_wrong_pin_file_is_sent_once_across_restarts(tmp_path, hsm, monkeypatch):
    monkeypatch.setattr(token_watch, "PERIOD_S", 0.05)
    hsm.section.secret_file.write_bytes(b"mistyped")
    async with local_node(tmp_path, seal=hsm.section) as node, AsyncClient(node.profile()) as kms:
        hsm.section.secret_file.chmod(0o600)
        restarted = open_store(node.config.node.data_dir, hsm.section)
        await restarted.check_token()
        with pytest.raises(e.UnsealRejected):
            await kms.unseal("node-1")
        for seal in (restarted, (await kms.status("node-1")).seal):
            assert seal.sealed
            assert "rejected the PIN" in seal.reason
        assert count_logins(hsm) == 1

        restarted.seal()
        hsm.section.secret_file.write_bytes(softhsm.PIN)
        await settled(kms)
        await restarted.check_token()
        assert restarted.sealed, "only an operator undoes an operator's seal"
        assert not (node.config.node.data_dir / "pin.rejected").exists()


def shorten_wait_for_the_pin(monkeypatch):
    """Only that wait: a busy machine may take long to load the library."""
    wait = token_seal.TokenSeal._wait

    def wait_briefly(seal, worker, silence=SealError):
        with monkeypatch.context() as patch:
            if silence is not SealError and (seal._names[0].parent / "hang").exists():
                patch.setattr(token_seal, "TIMEOUT_S", 0.1)
            wait(seal, worker, silence)

    monkeypatch.setattr(token_seal.TokenSeal, "_wait", wait_briefly)


async def test_unanswered_pin_is_sent_again_only_if_the_token_has_accepted_it(tmp_path, hsm, monkeypatch):
    shorten_wait_for_the_pin(monkeypatch)
    hsm.hang()
    assert "does not send it again" in open_store(tmp_path, hsm.section).reason
    hsm.recover()
    roots = open_store(tmp_path, hsm.section)
    await roots.check_token()
    assert roots.sealed
    assert "has not answered the PIN" in roots.reason

    hsm.section.secret_file.touch()
    await roots.check_token()
    assert not roots.sealed

    hsm.hang()
    with pytest.raises(PinUnanswered):
        roots._factory.use_pin(b"", roots._seal.log_in)
    hsm.recover()
    roots._factory.use_pin(b"", roots._seal.log_in)
    roots.wipe()


def test_an_accepted_pin_that_gets_no_answer_is_sent_only_twice(tmp_path, hsm, monkeypatch):
    shorten_wait_for_the_pin(monkeypatch)
    open_store(tmp_path, hsm.section).wipe()
    hsm.hang()
    with pytest.raises(RootStoreError, match="has not responded"):
        open_store(tmp_path, hsm.section)
    assert "does not send it again" in open_store(tmp_path, hsm.section).reason
    hsm.recover()
    assert "has not answered the PIN" in open_store(tmp_path, hsm.section).reason
    hsm.section.secret_file.touch()
    roots = open_store(tmp_path, hsm.section)
    assert not roots.sealed
    roots.wipe()


async def test_a_pin_that_is_refused_with_a_generic_error_is_sent_once(tmp_path, hsm):
    (hsm.folder / "generic").touch()
    hsm.section.secret_file.write_bytes(b"wrong-pin")
    roots = open_store(tmp_path, hsm.section)
    for _ in range(3):
        await roots.check_token()
    assert "rejected the PIN" in roots.reason
    assert count_logins(hsm) == 1
    hsm.section.secret_file.write_bytes(softhsm.PIN)
    await roots.check_token()
    assert not roots.sealed
    roots.wipe()


def test_a_token_that_hangs_at_a_boot_gets_its_accepted_pin_again_at_the_next_start(tmp_path, hsm, monkeypatch):
    shorten_wait_for_the_pin(monkeypatch)
    open_store(tmp_path, hsm.section).wipe()
    hsm.hang()
    with pytest.raises(RootStoreError, match="has not responded"):
        open_store(tmp_path, hsm.section)
    hsm.recover()
    roots = open_store(tmp_path, hsm.section)
    assert not roots.sealed
    roots.wipe()

    hsm.section.secret_file.touch()
    hsm.hang()
    assert "does not send it again" in open_store(tmp_path, hsm.section).reason, "a new PIN may be wrong"
    hsm.recover()
    assert open_store(tmp_path, hsm.section).sealed


async def test_store_logs_in_again_after_a_call_that_never_returns(tmp_path, hsm, monkeypatch):
    roots = open_store(tmp_path, hsm.section)
    stuck = roots._seal._worker.process
    stuck.send_signal(signal.SIGSTOP)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(token_seal, "TIMEOUT_S", 0.1)
            with pytest.raises(RootStoreError, match="has not responded"):
                await roots.store(1, b"one", RootSecret(bytes(32)))
        await roots.check_token()
        assert (roots.can_store, count_logins(hsm)) == (True, 2)
        await roots.store(1, b"one", RootSecret(bytes(32)))
    finally:
        stuck.kill()
        roots.wipe()


@pytest.mark.node
async def test_mistyped_pin_reaches_the_token_once(tmp_path, hsm, monkeypatch, capfd):
    monkeypatch.setattr(secrets, "read_secret", lambda *_: b"mistyped")
    monkeypatch.setattr(seal_commands, "list_holders", lambda *_: ["node-1"] * 3)  # three nodes on one token
    async with local_node(tmp_path, seal=replace(hsm.section, secret_file=None)) as node:
        command = ["unseal", "--all", "--profile", str(write_profile(node.profile(), tmp_path / "profile.toml"))]
        with suppress(click.exceptions.Exit):
            await asyncio.to_thread(main, command, standalone_mode=False)
        assert "the PIN was not sent" in capfd.readouterr().out
        assert count_logins(hsm) == 1


@pytest.mark.node
async def test_pin_is_not_sent_again_to_a_slow_token(tmp_path, hsm, monkeypatch):
    async with local_node(tmp_path, seal=replace(hsm.section, secret_file=None)) as node:
        pins = []
        unseal = node.roots().unseal
        monkeypatch.setattr(node.roots(), "unseal", lambda pin, then: pins.append(pin) or unseal(pin, then))
        async with AsyncClient(dataclasses.replace(node.profile(), attempt_timeout_s=0.2)) as kms:
            await kms.status("node-1")
            hsm.hang()
            with pytest.raises(e.OutcomeUnknown, match="not sent again"):
                await kms.unseal("node-1", b"mistyped", timeout=2)
            hsm.recover()
        assert pins == [b"mistyped"]
