"""Retiring a version, with both clients and the command line against an in-memory node."""

import io
import re
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest
from click.testing import CliRunner, Result

from qkms_client import VersionState
from qkms_client import errors as e
from qkms_client.cli.commands.keys.retire import describe_retirement
from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.audit.refusals import ONE_BY_ONE
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

NOW = timedelta(0)


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(timeout_s=patient(15)) as running:
        yield running


@pytest.fixture
async def kms(server: MemoryServer, kind: str) -> AsyncIterator[Sdk]:
    made = Sdk(server.profile("payments"), kind)
    yield made
    await made.close()


async def test_an_unused_version_is_retired_in_steps(kms: Sdk) -> None:
    key = f"key-{uuid4().hex[:12]}"
    await kms("create_key", key, max_staleness=NOW)
    with pytest.raises(e.VersionIsPrimary, match="rotate the key"):
        await kms("retire_version", key, 1)
    await kms("rotate_key", key)
    first = await kms("retire_version", key, 1)
    assert (first.version.state, first.wanted) == (VersionState.SUSPENDED, ())
    watched = await kms("retire_version", key, 1)
    assert watched.version.state is VersionState.SUSPENDED, "no day has passed yet"
    assert abs(watched.due - first.due) < timedelta(minutes=5)
    last = await kms("retire_version", key, 1, quiet=NOW)
    assert last.version.state is VersionState.DESTROY_SCHEDULED
    assert last.version.destroy_time - watched.disabled > timedelta(days=31), "the cluster's grace period"
    assert (await kms("retire_version", key, 1)).version.state is VersionState.DESTROY_SCHEDULED
    with pytest.raises(e.VersionNotFound):
        await kms("retire_version", key, 7)


def test_a_caller_with_many_other_refusals_still_saves_its_version(server: MemoryServer) -> None:
    with server.client("noisy") as kms:
        key = kms.create_key("rarely-read").key_id
        row = kms.encrypt(key, b"written with the old version")
        kms.rotate_key(key)
        kms.retire_version(key, 1)
        for _ in range(ONE_BY_ONE):
            with pytest.raises(e.KeyNotFound):
                kms.get_key("absent")
        with pytest.raises(e.VersionDisabled):
            kms.decrypt(key, row.ciphertext)
        assert kms.retire_version(key, 1, quiet=NOW).version.state is VersionState.SUSPENDED


async def test_a_version_still_in_use_is_not_retired(kms: Sdk) -> None:
    key = f"key-{uuid4().hex[:12]}"
    await kms("create_key", key, max_staleness=NOW)
    row = await kms("encrypt", key, b"written with the old version")
    await kms("rotate_key", key)
    await kms("retire_version", key, 1)
    with pytest.raises(e.VersionDisabled):
        await kms("decrypt", key, row.ciphertext)
    needed = await kms("retire_version", key, 1, quiet=NOW)
    assert needed.version.state is VersionState.SUSPENDED
    assert {(call.principal, call.method) for call in needed.wanted} == {
        ("spiffe://qkms.dev/service/payments", "CryptoService/Decrypt")
    }
    await kms("enable_version", key, 1)
    assert (await kms("decrypt", key, row.ciphertext)).plaintext == b"written with the old version"
    await kms("retire_version", key, 1)
    assert (await kms("retire_version", key, 1, quiet=NOW)).version.state is VersionState.DESTROY_SCHEDULED


def test_a_call_that_a_disabled_key_has_refused_saves_the_version(server: MemoryServer) -> None:
    with server.client("left-behind") as kms:
        key = kms.create_key("of-a-former-team").key_id
        row = kms.encrypt(key, b"written with the old version")
        kms.rotate_key(key)
        kms.disable_key(key)
        kms.retire_version(key, 1)
        for _ in range(ONE_BY_ONE):
            with pytest.raises(e.KeyNotFound):
                kms.get_key("absent")
        with pytest.raises(e.KeyDisabled):
            kms.decrypt(key, row.ciphertext)
        needed = kms.retire_version(key, 1, quiet=NOW)
        assert needed.version.state is VersionState.SUSPENDED
        assert "is still needed" in describe_retirement(needed)

        kms.enable_version(key, 1)
        kms.retire_version(key, 1)
        with pytest.raises(e.IllegalTransition, match="while the whole key is disabled"):
            kms.retire_version(key, 1, quiet=NOW)
        kms.enable_key(key)
        assert kms.retire_version(key, 1, quiet=NOW).version.state is VersionState.DESTROY_SCHEDULED


def test_the_quiet_time_begins_again_when_a_destruction_is_cancelled(server: MemoryServer) -> None:
    with server.client("payments") as kms:
        key = kms.create_key("destroyed-too-early").key_id
        kms.rotate_key(key)
        kms.retire_version(key, 1)
        first = kms.retire_version(key, 1, quiet=NOW)
        kms.restore_version(key, 1)
        assert kms.retire_version(key, 1).disabled > first.disabled


def test_the_status_names_a_scheduled_version_that_a_service_asks_for(server: MemoryServer) -> None:
    with server.client("monthly-job") as kms:
        key = kms.create_key("monthly").key_id
        row = kms.encrypt(key, b"written with the old version")
        kms.rotate_key(key)
        kms.destroy_version(key, 1)
        with pytest.raises(e.VersionDestroyed):
            kms.decrypt(key, row.ciphertext)
        assert "keys/monthly/versions/1 is scheduled for destruction, but" in repr(kms.status())


def test_fetching_a_public_key_does_not_keep_a_signing_version(server: MemoryServer) -> None:
    with server.client("jwks") as kms:
        key = kms.create_key("issuer", algorithm="RSA_2048").key_id
        kms.rotate_key(key)
        kms.get_jwks(key)
        assert kms.key_usage(key).uses == ()
        kms.retire_version(key, 1)
        with pytest.raises(e.VersionDisabled):
            kms.get_public_key(key, version=1)
        scheduled = kms.retire_version(key, 1, quiet=NOW).version
        with pytest.raises(e.VersionDestroyed):
            kms.get_public_key(key, version=1)
        assert scheduled.name not in repr(kms.status())
        kms.get_public_key(kms.create_key("inbox", algorithm="ML_KEM_768"))
        assert kms.key_usage("inbox").uses, "its caller is about to encrypt"


def test_the_retire_command_explains_the_next_step(server: MemoryServer, tmp_path: Path) -> None:
    path = write_profile(server.profile("payments"), tmp_path / "profile.toml")

    def run(*arguments: str, data: bytes = b"") -> Result:
        return CliRunner().invoke(main, arguments, input=data, env={"QKMS_PROFILE": str(path)})

    key = f"key-{uuid4().hex[:12]}"
    assert run("keys", "create", key, "--max-staleness", "0").exit_code == 0
    sealed = run("encrypt", key, "--base64", data=b"x").stdout_bytes
    assert run("keys", "rotate", key).exit_code == 0
    disabled = run("keys", "retire", key, "1")
    assert "Run this command again after" in disabled.stdout
    assert "not data at rest" in disabled.stderr
    assert run("decrypt", key, "--base64", data=sealed).exit_code != 0
    needed = run("keys", "retire", key, "1")
    assert needed.exit_code == 3
    assert "service/payments CryptoService/Decrypt" in needed.output
    assert run("keys", "enable", key, "1").exit_code == 0
    assert run("keys", "retire", key, "1").exit_code == 0
    assert f"qkms keys restore {key} 1" in run("keys", "retire", key, "1", "--quiet", "0s").output


@pytest.mark.parametrize("command", ["retire", "destroy"])
@pytest.mark.parametrize(
    ("algorithm", "loss"),
    [
        ("CHACHA20_POLY1305", "qkms rewrap-file"),
        ("HMAC_SHA256", "MACs cannot be verified"),
        ("ED25519", "saved copy of its public key"),
        ("ML_KEM_768", "whatever it protects is lost"),
    ],
)
def test_the_warning_fits_the_algorithm_and_its_steps_save_the_version(server, tmp_path, command, algorithm, loss):
    path = write_profile(server.profile("payments"), tmp_path / "profile.toml")

    def run(line):
        done = CliRunner().invoke(main, line, env={"QKMS_PROFILE": str(path)})
        assert done.exit_code == 0, done.output
        return done

    key = f"key-{uuid4().hex[:12]}"
    run(f"keys create {key} --algorithm {algorithm} --max-staleness 0")
    run(f"keys rotate {key}")
    warning = run(f"keys {command} {key} 1").stderr
    assert loss in warning
    assert ("rewrap-file" in warning) is (algorithm == "CHACHA20_POLY1305")
    *_, last = map(run, re.findall(r"qkms (keys \w+ \S+ 1)", warning))
    assert "DEACTIVATED" in last.stdout


@pytest.mark.parametrize("how", ["rename", "create", "copytruncate"])
def test_logrotate_hides_no_call_for_a_version(server, how):
    with server.client("payments") as kms:
        key = kms.create_key(f"rotated-by-{how}").key_id
        row = kms.encrypt(key, b"written with the old version")
        kms.rotate_key(key)
        kms.retire_version(key, 1)
        with pytest.raises(e.VersionDisabled):
            kms.decrypt(key, row.ciphertext)
        path = max(Path(server._folder.name).glob("data/audit/calls-*.jsonl"))
        if how != "copytruncate":
            path.rename(f"{path}.1")
        if how != "rename":
            path.write_bytes(b"")
        assert kms.retire_version(key, 1, quiet=NOW).wanted
        assert any("the open audit file" in each for each in kms.status().warnings)
        kms.enable_version(key, 1)
        kms.retire_version(key, 1)
        assert kms.retire_version(key, 1, quiet=NOW).version.state is VersionState.DESTROY_SCHEDULED


def test_a_version_that_searches_use_is_not_retired(server):
    with server.client("payments") as kms:
        kms.rotate_key(kms.create_key("index", algorithm="HMAC_SHA256", allow_older_versions=True))
        with pytest.raises(e.IllegalTransition, match="still serves searches"):
            kms.retire_version("index", 1)
        kms.disable_key("index")
        with pytest.raises(e.IllegalTransition, match="still serves searches"):
            kms.retire_version("index", 1)


def test_the_quiet_time_begins_again_after_a_restore(server):
    """The new nodes have counted since before the version was disabled, but have not seen its callers."""
    passphrase = b"a passphrase that is long enough"
    backup = io.BytesIO()
    with MemoryServer() as second, second.admin() as new, server.admin() as old:
        old.rotate_key(old.create_key("moved"))
        old.retire_version("moved", 1, quiet=NOW)
        old.save_backup(backup.write, passphrase=passphrase, argon2_memory_kib=8192)
        backup.seek(0)
        [node] = new.profile.endpoints
        new.restore_backup(backup, node, passphrase=passphrase, accept_differences=True)
        assert new.retire_version("moved", 1, quiet=NOW).version.state is VersionState.SUSPENDED
        assert new.retire_version("moved", 1, quiet=NOW).version.state is VersionState.DESTROY_SCHEDULED
