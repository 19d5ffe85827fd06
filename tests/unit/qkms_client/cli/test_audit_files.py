"""What the commands say when a node's audit files are missing, unreadable, or of another history."""

import asyncio
import json
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner
from structlog.testing import capture_logs

from basics.eventually import eventually
from one_node.local_node import local_node
from qkms.audit import MUTATIONS_GENESIS, Head, extend
from qkms_client import AsyncClient, AuditChain, Client, VersionState, errors
from qkms_client.cli.audit.following import Follower
from qkms_client.cli.main import main
from qkms_client.formats import audit_export
from qkms_dev.cluster.waits import patient
from qkms_node.api.call import Call
from qkms_node.audit.archive import RECORD, compress
from qkms_node.audit.segments import first_of, name_compressed, segments
from qkms_node.cli import archive_audit
from qkms_node.config.sections import AuditSection
from qkms_node.service.audit.anchoring import Anchorer
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

NOW = timedelta(0)
SMALL_FILES = AuditSection(rotate_bytes=4_096)


@pytest.fixture(autouse=True)
def quiet_node():
    """Keeps the log of the node in this process out of the commands' output."""
    with capture_logs():
        yield


async def run(node, *arguments):
    profile = write_profile(node.profile(), node.config.node.data_dir.parent / "profile.toml")
    return await asyncio.to_thread(CliRunner().invoke, main, ["--profile", str(profile), *map(str, arguments)])


async def fill_files(node):
    """Returns the files of calls, of which at least two are closed."""
    async with AsyncClient(node.profile()) as kms:
        for _ in range(40):
            await kms.random_bytes(1)
        await kms.anchor_audit("node-1")
    return segments(node.config.node.data_dir / "audit", "calls")


@pytest.mark.timeout(patient(60))
async def test_files_of_mutations_that_are_ahead_of_the_ledger_are_reported(tmp_path):
    lines, _ = extend(Head(0, MUTATIONS_GENESIS), [b'"method":"create_key"}'] * 500)
    (folder := tmp_path / "data" / "audit").mkdir(parents=True)
    (folder / "mutations-000000000001.jsonl").write_bytes(b"\n".join(lines) + b"\n")
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:

        async def read_failure():
            return (await kms.status()).audit

        assert "end with record 500" in await eventually(read_failure)


@pytest.mark.parametrize(
    ("fault", "gap", "verify_code"),
    [("none", "", 0), ("archived", "archived", 0), ("wiped", "anchored", 0), ("reverted", "anchored", 6)],
)
async def test_lost_calls_are_seen_at_a_node_that_is_sealed(tmp_path, monkeypatch, fault, gap, verify_code):
    """A sealed node cannot open or create its audit key, and so does not compare its log with its anchors."""
    folder = tmp_path / "data" / "audit"
    async with local_node(tmp_path, audit=SMALL_FILES) as node, AsyncClient(node.profile()) as kms:
        await kms.create_key("a", max_staleness=NOW)
        await kms.rotate_key("a")
        await kms.anchor_audit("node-1")
        shutil.copytree(folder, tmp_path / "image", ignore=shutil.ignore_patterns("summaries"))
        await kms.retire_version("a", 1)
        await fill_files(node)
        ledger = node.ledger()
    if fault in ("wiped", "reverted"):
        shutil.rmtree(folder)
    if fault == "reverted":
        (tmp_path / "image").rename(folder)
    monkeypatch.setattr(Anchorer, "run", lambda _: asyncio.Event().wait())
    async with local_node(tmp_path, audit=SMALL_FILES, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        for _ in range(40 * (fault == "archived")):
            await kms.random_bytes(1)
        if fault == "archived":  # before the node has counted those calls
            archive_audit.run(node.config, tmp_path / "archive", 0)
        gaps = (await kms.search_audit(AuditChain.CALLS, method="Decrypt")).gaps
        assert [gap in each for each in gaps] == [True] * bool(gap)
        assert (await run(node, "audit", "verify")).exit_code == verify_code
        if gap:
            with pytest.raises(errors.AuditUnavailable, match=r"complete only since|cannot confirm"):
                await kms.retire_version("a", 1, quiet=NOW)
        else:
            assert (await kms.retire_version("a", 1, quiet=NOW)).version.state is VersionState.DESTROY_SCHEDULED


@pytest.mark.parametrize(
    ("fault", "is_new"),
    [("none", False), ("no anchor", False), ("archived", False), ("moved aside", True), ("reverted", True)],
)
async def test_a_new_audit_key_alone_is_no_new_log(tmp_path, fault, is_new):
    """A node gets a new key after each start in seal mode `peers`. Here it starts three times."""
    folder = tmp_path / "data" / "audit"
    async with local_node(tmp_path, audit=SMALL_FILES) as node, AsyncClient(node.profile()) as kms:
        await kms.create_key("a", max_staleness=NOW)
        await kms.rotate_key("a")
        shutil.copytree(folder, tmp_path / "image", ignore=shutil.ignore_patterns("*key*", "summaries"))
        await kms.retire_version("a", 1)
        await fill_files(node)
        ledger = node.ledger()
    if is_new:
        folder.rename(tmp_path / "aside")
    if fault == "reverted":
        (tmp_path / "image").rename(folder)
    (folder / "key.sealed").unlink(missing_ok=True)
    async with local_node(tmp_path, audit=SMALL_FILES, ledger=ledger) as node:
        if fault == "no anchor":
            await node.node._background.anchorer._register()
        else:
            await fill_files(node)
        ledger = node.ledger()
    (folder / "key.sealed").unlink()
    async with local_node(tmp_path, audit=SMALL_FILES, ledger=ledger) as node, AsyncClient(node.profile()) as kms:
        await fill_files(node)
        await kms.key_usage("a")  # What is counted may be archived.
        if fault == "archived":
            archive_audit.run(node.config, tmp_path / "archive", 0)
        gaps = (await kms.search_audit(AuditChain.CALLS, method="Decrypt")).gaps
        assert ["began a new log" in gap for gap in gaps] == [True] * is_new + [False] * (fault == "archived")
        if is_new:
            with pytest.raises(errors.AuditUnavailable, match=r"complete only since|cannot confirm"):
                await kms.retire_version("a", 1, quiet=NOW)
        else:
            assert (await kms.retire_version("a", 1, quiet=NOW)).version.state is VersionState.DESTROY_SCHEDULED


@pytest.mark.parametrize("how", ["removed", "archived"])
async def test_an_export_remembers_that_its_first_calls_were_missing(tmp_path, how):
    export = tmp_path / "export"
    async with local_node(tmp_path, audit=SMALL_FILES) as node:
        oldest, *_ = await fill_files(node)
        lost = oldest.read_bytes()
        if how == "removed":
            oldest.unlink()
        else:
            archive_audit.run(node.config, tmp_path / "archive", 0)
        exported = await run(node, "audit", "export", export)
        verified = await run(node, "audit", "verify", export)
    if how == "archived":
        assert (exported.exit_code, verified.exit_code, verified.stderr) == (0, 0, "")
        return
    assert (exported.exit_code, verified.exit_code) == (6, 6)
    assert "record 1 is missing" in verified.stderr
    calls = export / audit_export.calls_file("node-1")
    calls.write_bytes(lost + calls.read_bytes())
    assert all(verdict.intact for verdict in audit_export.check(export))


async def test_an_export_names_a_node_that_it_lacks_even_if_that_has_no_anchor(tmp_path):
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await kms.anchor_audit("node-1")
        anchors, [key] = await kms.list_anchors()
        heads = await kms.audit_heads("node-1")
    audit_export.write_anchors(tmp_path, "test", [key, replace(key, node_id="node-2")], anchors, [heads])
    assert audit_export.list_unexported(tmp_path) == ["node-2"]


async def test_every_line_of_json_output_is_json_even_for_a_damaged_file(tmp_path, capfd):
    def follow(node):
        with Client(node.profile()) as kms:
            follower = Follower(kms, AuditChain.CALLS, "node-1", None)
            while follower.poll():
                pass

    async with local_node(tmp_path, audit=SMALL_FILES) as node:
        oldest, second, *_ = await fill_files(node)
        compress(oldest)
        name_compressed(oldest).write_bytes(name_compressed(oldest).read_bytes()[:300])
        queried = await run(node, "audit", "query", "calls", "--json")
        await asyncio.to_thread(follow, node)
    followed, warnings = capfd.readouterr()
    assert (queried.exit_code, "damaged audit" in warnings) == (6, True)
    for output in (queried.stdout, followed):
        records = [json.loads(line) for line in output.splitlines()]
        [damaged] = [record for record in records if "damage" in record]
        assert f"{oldest.name}.gz" in damaged["damage"]
        assert first_of(second) in [record.get("n") for record in records]


@pytest.mark.parametrize("name", ["calls", RECORD])
async def test_an_unreadable_file_is_neither_intact_nor_altered(tmp_path, name):
    async with local_node(tmp_path, audit=SMALL_FILES) as node:
        await fill_files(node)
        archive_audit.run(node.config, tmp_path / "archive", 0)
        oldest, *_ = await fill_files(node)
        path = oldest if name == "calls" else oldest.with_name(name)
        path.unlink()
        path.symlink_to(path.name)  # gives an error even to root
        verified = await run(node, "audit", "verify")
    assert (verified.exit_code, "altered" in verified.output) == (4, False), verified.output
    assert f"cannot be read: {path}" in verified.stderr
    assert "unknown" in verified.stdout


async def test_a_start_time_leaves_out_no_later_call_that_precedes_earlier_ones(tmp_path, monkeypatch):
    """The calls of a batch are written when it ends, after single calls that began later."""
    start = datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=10)
    build_record = Call.build_record
    offset_ms = -1

    def backdate(call, _, code):
        return build_record(call, int(start.timestamp()) * 1000 + offset_ms, code)

    monkeypatch.setattr(Call, "build_record", backdate)
    async with local_node(tmp_path, audit=SMALL_FILES) as node, AsyncClient(node.profile()) as kms:
        for offset_ms in [-1] * 20 + [1] * 20 + [-1] * 20 + [1]:  # noqa: B007
            await kms.random_bytes(1)
        await kms.anchor_audit("node-1")
        later = [each async for each in kms.query_audit(AuditChain.CALLS, start_time=start)]
        assert (await run(node, "audit", "export", tmp_path / "all", "--start", start.isoformat())).exit_code == 0
        assert (await run(node, "audit", "verify", tmp_path / "all")).exit_code == 0
        _, calls = await kms.verify_audit(start_time=start)
    lines = (tmp_path / "all" / audit_export.calls_file("node-1")).read_bytes().splitlines()
    assert {each.line for each in later} <= set(lines)
    assert lines[1] == later[0].line
    assert 0 < calls.first_record <= later[0].number
