"""Clients renew their own certificates at a node, and expired ones are refused with the reason."""

import asyncio
import logging
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from click.testing import CliRunner
from cryptography import x509

from basics.eventually import eventually
from one_node.local_node import ALICE, LocalNode, local_node
from qkms.fs.atomic import write_durably
from qkms.pki.development import DevelopmentPki, Identity
from qkms.tls.pair_files import TEMPORARY_SUFFIX
from qkms.v1 import cluster_pb2, cluster_pb2_grpc, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_client import AsyncClient, Client, Profile
from qkms_client import errors as e
from qkms_client.cli.main import main
from qkms_client.transport.failures.status import CertificateExpired
from qkms_client.transport.identity.renewal import _locked, renew
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import CaSection, Rule
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

BOB = Identity("service", "bob")
RULES = (
    Rule(principals=("*",), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("certificates.renew", "cluster.members"), keys=("*",), effect="deny"),
)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalNode]:
    authority = DevelopmentPki(tmp_path / "pki")
    write_durably(tmp_path / "pass", b"pass")
    authority.authority.save_key(tmp_path / "ca.key", b"pass")
    ca = CaSection(key_file=tmp_path / "ca.key", passphrase_file=tmp_path / "pass")
    async with local_node(tmp_path, RULES, ca=ca) as running:
        yield running


def ending(node: LocalNode, identity: Identity, left: timedelta, age: timedelta = timedelta(days=80)) -> Profile:
    """A profile whose certificate has this time left."""
    profile = node.profile(identity)
    now = datetime.now(UTC)
    node.authority.issue(identity, not_before=now - age, not_after=now + left)
    return profile


def certificate(profile: Profile) -> x509.Certificate:
    return x509.load_pem_x509_certificate(profile.certificate.read_bytes())


async def test_a_running_client_renews_its_certificate_before_it_expires(node: LocalNode) -> None:
    profile = ending(node, ALICE, timedelta(days=10))
    profile.private_key.chmod(0o640)
    old_mode = profile.private_key.stat().st_mode
    old = certificate(profile)
    old_key = profile.private_key.read_bytes()
    async with AsyncClient(replace(profile, renew=True)) as client:

        async def renewed() -> bool:
            await client.status()
            return certificate(profile).serial_number != old.serial_number

        await eventually(renewed)
        assert (await client.status()).node_id == "node-1"
    new = certificate(profile)
    names = [each.extensions.get_extension_for_class(x509.SubjectAlternativeName).value for each in (old, new)]
    assert (new.subject, names[1]) == (old.subject, names[0])
    assert new.not_valid_after_utc - old.not_valid_after_utc > timedelta(days=70), "as long as the old one"
    assert profile.private_key.read_bytes() != old_key
    assert profile.private_key.stat().st_mode == old_mode
    assert not await asyncio.to_thread(renew, profile, only_if_needed=True)


async def test_a_job_that_ends_at_once_completes_its_renewal(node: LocalNode, tmp_path: Path) -> None:
    """The renewal begins only after the main thread has ended."""
    job = """if True:
        import sys, threading, time
        from qkms_client import Client
        from qkms_client.transport.identity import expiry

        def renew_late(*arguments, renew=expiry.renew, **options):
            threading.main_thread().join()
            time.sleep(0.5)
            renew(*arguments, **options)

        expiry.renew = renew_late
        with Client.from_profile(sys.argv[1]) as kms:
            caller = threading.Thread(target=kms.status, daemon=True)  # like those that race for a connection
            caller.start()
            caller.join()
    """
    profile = ending(node, ALICE, timedelta(days=59), age=timedelta(days=31))
    old = certificate(profile)
    file = write_profile(profile, tmp_path / "job.toml")
    file.write_text(f"renew = true\n{file.read_text()}")
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", job, file], check=True, timeout=patient(30))
    assert certificate(profile) != old


async def test_processes_that_share_the_files_leave_a_matching_pair(node: LocalNode) -> None:
    profile = node.profile()
    done = await asyncio.gather(*(asyncio.to_thread(renew, profile) for _ in range(4)))
    assert all(done)
    async with AsyncClient(profile) as client:
        await client.status()


def test_a_process_forked_during_a_renewal_does_not_prevent_the_next_one(tmp_path: Path) -> None:
    files = DevelopmentPki(tmp_path).issue(ALICE)
    profile = Profile({"node-1": "127.0.0.1:9"}, files.ca, files.certificate, files.private_key)
    folder = str(files.certificate.parent.resolve())
    with _locked(profile, wait=False) as alone:
        assert alone
        [held] = [int(link.name) for link in Path("/proc/self/fd").iterdir() if os.path.realpath(link) == folder]
        inherited = os.dup(held)
    try:
        with _locked(profile, wait=False) as again:
            assert again
    finally:
        os.close(inherited)


async def test_a_client_completes_a_renewal_that_a_crash_interrupted(node: LocalNode) -> None:
    """The crash came after the new key was installed, and before its certificate."""
    profile, other = node.profile(), node.profile(BOB)
    profile.private_key.write_bytes(other.private_key.read_bytes())
    profile.certificate.with_name(profile.certificate.name + TEMPORARY_SUFFIX).write_bytes(
        other.certificate.read_bytes()
    )
    async with AsyncClient(profile) as client:
        await client.status()
    assert profile.certificate.read_bytes() == other.certificate.read_bytes()


async def test_an_operator_can_deny_the_renewal(node: LocalNode) -> None:
    profile = node.profile(BOB)
    before = profile.certificate.read_bytes()
    with pytest.raises(e.PermissionDenied, match=r"configuration/.* denies certificates\.renew"):
        await asyncio.to_thread(renew, profile)
    assert profile.certificate.read_bytes() == before


async def test_linked_files_are_replaced_where_they_are(node: LocalNode, tmp_path: Path) -> None:
    profile = node.profile()
    link = tmp_path / "link.pem"
    link.symlink_to(profile.certificate)
    before = profile.certificate.read_bytes()
    assert await asyncio.to_thread(renew, replace(profile, certificate=link))
    assert link.is_symlink()
    assert profile.certificate.read_bytes() != before


async def test_files_that_cannot_be_replaced_cause_one_warning(
    node: LocalNode, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("qkms_client.transport.identity.expiry.RETRY_MAX", timedelta(0))
    monkeypatch.setattr("qkms_client.transport.identity.credentials.CHECK_INTERVAL_S", 0.0)
    profile = ending(node, ALICE, timedelta(days=20))
    both = tmp_path / "both.pem"
    both.write_bytes(profile.certificate.read_bytes() + profile.private_key.read_bytes())
    before = both.read_bytes()
    with caplog.at_level(logging.WARNING, "qkms_client"):
        async with AsyncClient(replace(profile, certificate=both, private_key=both, renew=True)) as client:

            async def told() -> bool:
                await client.status()
                return bool(caplog.records)

            await eventually(told)
            for _ in range(5):
                await client.status()
    [warning] = caplog.messages
    assert "holds certificate and key; only separate files can be replaced" in warning
    assert both.read_bytes() == before


@pytest.mark.parametrize("ended", [timedelta(minutes=1), timedelta(days=100)])
def test_an_expired_certificate_is_named_without_asking_a_node(tmp_path: Path, ended: timedelta) -> None:
    now = datetime.now(UTC)
    files = DevelopmentPki(tmp_path).issue(ALICE, not_before=now - timedelta(days=190), not_after=now - ended)
    nobody = {"node-1": f"127.0.0.1:{free_ports(1)[0]}"}
    profile = Profile(nobody, files.ca, files.certificate, files.private_key, timeout_s=3600)
    with Client(profile) as client, pytest.raises(CertificateExpired, match=r"it expired on .* UTC; "):
        client.get_key("payments")


async def test_a_connection_is_not_served_after_its_certificate_has_expired(node: LocalNode) -> None:
    ending(node, ALICE, timedelta(seconds=1 + patient(1)), timedelta(seconds=10))
    files = (
        node.authority.certificate_path,
        *(node.authority.certificate_path.parent / "service" / f"alice.{kind}" for kind in ("key", "pem")),
    )
    async with grpc.aio.secure_channel(
        node.address, grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    ) as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        await stub.GetStatus(cluster_pb2.GetStatusRequest())
        watch = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest())
        stream = crypto_pb2_grpc.CryptoServiceStub(channel).Stream()
        await watch.read()
        refused: list[grpc.aio.AioRpcError] = []

        async def ended() -> bool:
            try:
                await stub.GetStatus(cluster_pb2.GetStatusRequest())
            except grpc.aio.AioRpcError as error:
                refused.append(error)
            return bool(refused)

        await eventually(ended)
        assert refused[0].code() is grpc.StatusCode.UNAUTHENTICATED
        assert "your certificate expired on" in str(refused[0].details())
        while await watch.read() is not grpc.aio.EOF:
            pass
        assert await stream.read() is grpc.aio.EOF


async def test_the_list_includes_members_that_the_profile_lacks(node: LocalNode, tmp_path: Path) -> None:
    proxied = replace(node.profile(), endpoints={"proxy": node.address.replace("127.0.0.1", "localhost")})
    path = write_profile(proxied, tmp_path / "profile.toml")
    result = await asyncio.to_thread(CliRunner().invoke, main, ["cert", "list", "--profile", str(path)])
    assert result.exit_code == 0, result.output
    nodes = [line.split()[0] for line in result.stdout.splitlines() if "/node/node-1" in line]
    assert nodes == [*proxied.endpoints.values(), node.address]


async def test_without_permission_to_see_members_the_list_says_what_it_lacks(
    node: LocalNode, tmp_path: Path
) -> None:
    path = write_profile(node.profile(BOB), tmp_path / "profile.toml")
    result = await asyncio.to_thread(CliRunner().invoke, main, ["cert", "list", "--profile", str(path)])
    assert result.exit_code == 0, result.output
    assert node.address in result.stdout
    assert "members that your profile lacks are not shown" in result.stderr
