"""Retiring a version, with both clients and the command line against an in-memory node."""

import re
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest
from click.testing import CliRunner, Result
from google.protobuf.message import Message

from qkms.v1 import audit_pb2, key_pb2
from qkms_client import VersionState
from qkms_client import errors as e
from qkms_client.cli.commands.keys.retire import describe_retirement
from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.audit.refusals import ONE_BY_ONE
from sdk_rigs.either_client import Sdk
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import header, name_members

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
        assert "may still be needed, because its whole key was disabled" in describe_retirement(needed)

        kms.enable_version(key, 1)
        kms.retire_version(key, 1)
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


GAPS = {
    "none": "",
    "earlier calls archived": "",
    "earlier damage": "",
    "archived": "archived, deleted or lost",
    "damaged": "damaged log",
    "unrecorded": "could not record 3 calls",
    "end missing": "lost the end",
    "failing": "failing audit log",
    "slow clock": "behind that of this machine",
    "unknown members": "no node has named the members",
    "new log": "begun a new log",
    "member removed": "members/node-4 was removed",
}


@pytest.mark.parametrize("gap", GAPS)
async def test_no_version_is_destroyed_unless_the_logs_are_complete(cluster, sdk, gap):
    """The version was disabled 40 days ago. Calls are ten days apart, and record 4 is the first since then."""

    def ago(days):
        return datetime.now(UTC) - timedelta(days=days)

    calls = {n: audit_pb2.AuditRecord(number=n, time=ago(75 - 10 * n), line=b"{}") for n in range(1, 8)}
    calls[7].time.FromDatetime(ago(1 if gap == "slow clock" else 0))
    if gap != "unknown members":
        name_members(cluster)
    for number in {"earlier calls archived": [1, 2], "archived": [1, 2, 3], "end missing": [7]}.get(gap, []):
        del calls[number]
    if "damage" in gap:
        calls[5 if gap == "damaged" else 2].damage = "does not follow"
    if gap == "unrecorded":
        calls[5].method = "audit/resumed"
        calls[5].line = b'{"lost":3}'
    changes = [audit_pb2.AuditRecord(number=7, time=ago(40), method="disable_version")]
    if gap == "member removed":
        changes += [
            audit_pb2.AuditRecord(number=8, time=ago(9), method="remove_member", resource="members/node-4")
        ]

    def audit(request, _):
        wanted = request.filter
        found = [
            each
            for each in (changes if request.chain == audit_pb2.MUTATIONS else calls.values())
            if each.number > int(request.page_token or 0)
            if each.damage
            or (
                wanted.method in ("", each.method)
                and not wanted.code
                and each.time.seconds >= wanted.start_time.seconds
            )
        ]
        return audit_pb2.QueryAuditResponse(header=header(), records=found[: request.page_size])

    ages = [80, 20] if gap == "new log" else [80]
    keys = [audit_pb2.AuditKey(node_id="node-1", register_time=ago(days)) for days in ages]
    heads = audit_pb2.GetAuditHeadResponse(
        calls=audit_pb2.Anchor(length=7), missing={}, failure="full" * (gap == "failing")
    )
    cluster.on_all("AuditService/GetAuditHead", audit_pb2.GetAuditHeadRequest, lambda *_: heads)
    anchors = audit_pb2.ListAnchorsResponse(keys=keys)
    cluster.on_all("AuditService/ListAnchors", audit_pb2.ListAnchorsRequest, lambda *_: anchors)
    key = key_pb2.Key(name="keys/a", primary_version=2)
    old = key_pb2.KeyVersion(name="keys/a/versions/1", version=1, state=key_pb2.SUSPENDED)
    answers: dict[str, tuple[type[Message], Message]] = {
        "GetKey": (
            key_pb2.GetKeyRequest,
            key_pb2.GetKeyResponse(key=key),
        ),
        "ListVersions": (key_pb2.ListVersionsRequest, key_pb2.ListVersionsResponse(versions=[old])),
        "DestroyVersion": (key_pb2.DestroyVersionRequest, key_pb2.DestroyVersionResponse(version=old)),
    }
    for method, (request, response) in answers.items():
        cluster.on_all(f"KeyService/{method}", request, lambda *_, response=response: response)
    cluster.on_all("AuditService/QueryAudit", audit_pb2.QueryAuditRequest, audit)
    if destroyed := not GAPS[gap]:
        await sdk("retire_version", "a", 1, quiet=timedelta(days=35))
    else:
        with pytest.raises(e.AuditUnavailable, match=GAPS[gap]):
            await sdk("retire_version", "a", 1, quiet=timedelta(days=35))
    assert bool(cluster.total("KeyService/DestroyVersion")) is destroyed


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
        if how == "copytruncate":
            with pytest.raises(e.AuditUnavailable, match="cannot prove") as caught:
                kms.retire_version(key, 1, quiet=NOW)
            assert caught.value.advice.startswith("enable it")
        else:
            assert kms.retire_version(key, 1, quiet=NOW).wanted
        assert any("the open audit file" in each for each in kms.status().warnings)
        kms.enable_version(key, 1)
        kms.retire_version(key, 1)
        assert kms.retire_version(key, 1, quiet=NOW).version.state is VersionState.DESTROY_SCHEDULED
