"""Scheduled backups of a whole cluster, in virtual time, into real folders."""

import asyncio
import io

import pytest
from msgspec.structs import replace

from qkms.backups.segment_files import read_segment
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client.backups.backup_file import read_info
from qkms_node.config.backup import BackupSection
from qkms_node.service.backups import capture as backup
from qkms_node.service.backups import part_folder
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

INTERVAL_S = 36


def schedule(find_folder):
    def configure(config):
        folder = find_folder(config.node.id)
        folder.mkdir(exist_ok=True)
        section = BackupSection(dir=folder, interval_hours=INTERVAL_S / 3600, keep=3)
        return config if config.me.witness else replace(config, backup=section)

    return configure


def read_backups(folder):
    return [read_info(io.BytesIO(path.read_bytes())) for path in sorted(folder.glob("*.backup"))]


async def read_status(sim, name):
    return (await sim.connect(OPERATOR, [name]).status()).backup


def test_nodes_that_share_a_folder_make_one_backup_and_stand_in_for_each_other(tmp_path):
    @simulated(configure=schedule(lambda _: tmp_path))
    async def run(sim):
        await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(1.5 * INTERVAL_S)
        assert [each.node_id for each in read_backups(tmp_path)] == ["node-1", "node-1"]
        await sim.operator.seal("node-1")
        await asyncio.sleep(2 * INTERVAL_S)
        backups = read_backups(tmp_path)
        assert [each.node_id for each in backups] == ["node-1", "node-2", "node-2"]
        status = await read_status(sim, "node-1")
        assert status.failure == ""
        assert abs(status.last_time - backups[-1].create_time).total_seconds() < 1

    run()


def test_retention_waits_after_a_start_and_then_needs_no_further_backup(tmp_path, monkeypatch):
    monkeypatch.setattr("qkms_node.service.backups.schedule.CLONE_WAIT_S", 30)
    monkeypatch.setattr("qkms_node.service.backups.schedule.POLL_S", 5)
    section = BackupSection(dir=tmp_path, keep=1, interval_hours=60 / 3600)

    @simulated(configure=lambda config: replace(config, backup=section), policy="pqc_only", nodes=1)
    async def run(sim):
        await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(5)
        sim.leader.lose_power()
        await asyncio.sleep(75)
        _, new = read_backups(tmp_path)
        await asyncio.sleep(20)
        assert read_backups(tmp_path) == [new]

    run()


@pytest.mark.parametrize(
    "plan", [{"policy": "pqc_only", "nodes": 1}, {"sites": Sites.parse("a:1 b:2 w:3!", "a-b")}]
)
def test_replaced_shares_are_shown_and_keep_their_backup_for_the_whole_period(tmp_path, plan):
    @simulated(configure=schedule(lambda _: tmp_path), **plan)
    async def run(sim):
        async def list_hints():
            status = await sim.operator.status("node-1")
            return [each.message for each in status.findings if each.code == "shares-replaced"]

        owners = await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(5)
        assert await list_hints() == []
        shares = owners
        for _ in range(4):
            shares = await sim.operator.init_recovery(3, 2, replace=shares.set_id)
            await asyncio.sleep(3)
        await asyncio.sleep(2 * INTERVAL_S)
        assert read_backups(tmp_path)[0].recovery_set_id == owners.set_id
        [hint] = await list_hints()
        assert hint.startswith(f"{OPERATOR.uri} replaced the recovery shares at 20")
        await asyncio.sleep(INTERVAL_S)
        assert await list_hints() == []
        assert owners.set_id not in {each.recovery_set_id for each in read_backups(tmp_path)}

    run()


def test_each_node_fills_its_own_folder_and_a_witness_knows_the_age(tmp_path):
    @simulated(configure=schedule(lambda name: tmp_path / name), sites=Sites.parse("a:1 b:2 w:3!", links="a-b"))
    async def run(sim):
        await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(INTERVAL_S / 2)
        made = [[each.node_id for each in read_backups(tmp_path / host.name)] for host in sim.members]
        assert made == [["node-1"], ["node-2"], []]
        status = await read_status(sim, "node-3")
        assert (bool(status.last_time), status.interval, status.failure) == (True, None, "")

    run()


def test_without_a_quorum_nothing_is_made_or_deleted(tmp_path):
    @simulated(configure=schedule(lambda name: tmp_path / name), sites=Sites.parse("a:1 b:2,3", links="a-b"))
    async def run(sim):
        await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(INTERVAL_S / 2)
        before = read_backups(tmp_path / "node-1")
        async with sim.lose_site("b"):
            await asyncio.sleep(1.5 * INTERVAL_S)
            assert read_backups(tmp_path / "node-1") == before
            assert "quorum" in (await read_status(sim, "node-1")).failure
        await asyncio.sleep(INTERVAL_S / 2)
        assert len(read_backups(tmp_path / "node-1")) == 2
        assert (await read_status(sim, "node-1")).failure == ""

    run()


def test_changes_are_written_within_ten_seconds_also_for_a_sealed_node_and_under_a_new_root(tmp_path):
    @simulated(configure=schedule(lambda _: tmp_path))
    async def run(sim):
        async def require_written(key):
            await sim.operator.create_key(key)
            revision = sim.truth.latest.revision
            await asyncio.sleep(10)
            assert (
                max(read_segment(path).last.revision for path in tmp_path.glob("segments/*.segment")) >= revision
            )
            for host in sim.members:
                status = await read_status(sim, host.name)
                assert (status.failure, status.unwritten_age.total_seconds() < 5) == ("", True)

        await sim.operator.init_recovery(3, 2)
        await require_written("first")
        await sim.operator.rotate_root()
        await wait_for_root(sim, read_backups(tmp_path)[-1].active_epoch + 1)
        await sim.operator.seal("node-1")
        await require_written("second")
        first, extra = read_backups(tmp_path)
        assert extra.active_epoch == first.active_epoch + 1

    run()


def test_steady_changes_leave_few_files_which_restore_everything(tmp_path, monkeypatch):
    monkeypatch.setattr(part_folder, "OVERLAP_S", 10)

    def configure(config):
        return replace(config, backup=BackupSection(dir=tmp_path))

    @simulated(configure=configure, policy="pqc_only")
    async def run(sim):
        shares = await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(5)
        for number in range(60):
            await sim.operator.create_key(f"key-{number}")
            await asyncio.sleep(2)
        await asyncio.sleep(40)
        for name in ("segments", "audit"):
            assert 0 < len(list(tmp_path.glob(f"{name}/*@node-1@*"))) <= 20
        [path] = tmp_path.glob("*.backup")
        file = io.BytesIO(path.read_bytes())
        audit = [tmp_path / "audit"]
        for segments, keys, lost in ((tmp_path / "segments", 60, 0), (None, 0, 60)):
            report = await sim.operator.plan_restore(
                file, "node-1", shares=shares.texts, ignore_signature=True, segments=segments, audit=audit
            )
            assert (report.restored["keys"], len(report.lost)) == (keys, lost)

    run()


@pytest.mark.parametrize("fault", ["none", "no QKD", "public key alone"])
def test_shares_open_segments_and_an_eavesdropper_does_only_without_qkd(tmp_path, monkeypatch, capfd, fault):
    begin = backup.Backup.begin_segment

    def begin_weakly(*arguments):
        with monkeypatch.context() as patch:
            patch.setattr(backup, "unwrap_secret", lambda *_: b"")
            return *begin(*arguments)[:2], bytes(32)

    plan = {"policy": "pqc_only"} if fault == "no QKD" else {"sites": Sites.parse("a:1 b:2 w:3!", links="a-b")}

    @simulated(configure=schedule(lambda _: tmp_path), **plan)
    async def run(sim):
        shares = await sim.operator.init_recovery(3, 2)
        await asyncio.sleep(5)
        await sim.operator.create_key("payments")
        await asyncio.sleep(5)
        [path] = tmp_path.glob("*.backup")
        file = io.BytesIO(path.read_bytes())
        segments = tmp_path / "segments"
        report = await sim.operator.plan_restore(
            file, "node-1", shares=shares.texts, ignore_signature=True, segments=segments
        )
        assert (read_info(file).key_count, read_info(file).has_secret) == (0, fault != "no QKD")
        assert report.restored["keys"] == (fault != "public key alone")

    if fault == "public key alone":
        monkeypatch.setattr(backup.Backup, "begin_segment", begin_weakly)
        with pytest.raises(pytest.fail.Exception, match="opens a segment"):
            run()
    else:
        run()
    assert list(tmp_path.glob("segments/*.segment"))
    assert ("opens a segment" in capfd.readouterr().out) == (fault != "none")
