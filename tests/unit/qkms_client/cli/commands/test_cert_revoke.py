"""`qkms cert revoke` and `qkms-node recover-admin` against a node in this process."""

import asyncio
import json

import pytest
import structlog
from click.testing import CliRunner

from one_node.local_node import ALICE, BOB
from one_node.signing_node import identify, is_served, issue
from one_node.signing_node import node as node
from qkms_client.cli.commands.access import revocation
from qkms_client.cli.main import main
from qkms_node.cli import recover_admin
from qkms_node.cli.main import main as qkms_node
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node


@pytest.fixture
def qkms(node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    environment = {"QKMS_PROFILE": str(write_profile(node.profile(), tmp_path / "profile.toml"))}
    with structlog.testing.capture_logs():  # the node would write into the command's output
        yield lambda line, **more: asyncio.to_thread(
            CliRunner().invoke, main, line.split(), env=environment, **more
        )


async def test_wrong_usage_revokes_nothing(qkms):
    for arguments, problem in {
        "": "name one of",
        "--serial 01 pki/service/alice.pem": "name one of",
        "--issuer pki/ca.pem --principal a": "name one of",
        "--serial 01 --issued-before 2020-01-01": "only with --principal",
        "--principal a --keep-known": "with --issuer",
        "pki/ca.pem": "revoke it with --issuer",
        "--issuer pki/service/alice.pem": "not the certificate of a CA",
        "pki/service/alice.key": "holds no certificate",
        "missing.pem": "missing.pem",
        "--serial xyz": "hexadecimal",
    }.items():
        done = await qkms(f"cert revoke {arguments}")
        assert (done.exit_code, problem in done.stderr) == (2, True), done.output
    assert json.loads((await qkms("cert revocations --json")).stdout) == []


async def test_dry_run_revocation_and_repetition(qkms, node, tmp_path):
    bob = issue(node, BOB, tmp_path / "bob")
    (tmp_path / "both.pem").write_bytes(bob.private_key.read_bytes() + bob.certificate.read_bytes())
    serial = identify(bob.certificate).serial
    assert serial in (await qkms("cert register both.pem")).stdout
    for arguments, verb in (("--dry-run", "would revoke"), ("--reason theft", "revoked"), ("", "already revoked")):
        done = await qkms(f"cert revoke both.pem {arguments}")
        assert done.stdout.startswith(f"{verb}: serial {serial}"), done.output
        assert await is_served(bob) == (verb == "would revoke")
    assert "theft" in (await qkms("cert revocations")).stdout
    [known] = json.loads((await qkms(f"cert inventory --principal {BOB.uri} --json")).stdout)
    assert known["revocation"] == f"revocations/serial={serial}"
    assert "no such certificate" in (await qkms("cert revoke --principal typo")).stderr


async def test_own_certificate_needs_a_confirmation(qkms, node, monkeypatch):
    line = f"cert revoke --principal {ALICE.uri}"
    assert "REVOCATION_UNSAFE" in (await qkms(line)).stderr
    monkeypatch.setattr(revocation, "is_interactive", lambda: True)
    monkeypatch.setattr("qkms_client.cli.asking.confirmation.is_interactive", lambda: True)
    assert "your own certificate" in (await qkms(line, input="n\n")).stderr
    assert await is_served(node.profile())
    assert (await qkms(line, input="y\n")).exit_code == 0
    assert not await is_served(node.profile())


async def test_recovery_without_a_new_certificate(qkms, node, monkeypatch):
    monkeypatch.setattr(recover_admin, "load_started_config", lambda _: node.config)

    def recover(arguments):
        return asyncio.to_thread(CliRunner().invoke, qkms_node, ["recover-admin", *arguments.split()])

    for arguments, problem in {
        "--dir pki": "choose a new folder",
        "--keep-known-before 2020-01-01": "needs --revoke-issuer",
        "--revoke-issuer pass": "not a readable PEM",
        "--revoke-issuer pki/ca.pem --keep-known-before soon": "not a time",
        "--revoke-issuer pki/ca.pem --dir new": "no quorum",
        f"--principal {BOB.uri} --dir new": "not in access.admin",
    }.items():
        done = await recover(arguments)
        assert (done.exit_code != 0, problem in done.stderr) == (True, True), done.output
    assert await is_served(node.profile())
    done = await recover("--revoke-issuer pki/ca.pem --keep-known-before 2999-01-01")
    assert "where the CA is" in done.stdout, done.output
    assert not await is_served(node.profile())
