"""The limits of a node's core, in ordinary folders that stand in for both versions of cgroups."""

import os

import pytest
from click.testing import CliRunner

from qkms_chaos.bench.fleet import command
from qkms_chaos.bench.fleet.run import ServicesResult
from qkms_chaos.bench.measure import core_shares
from qkms_chaos.bench.measure.core_shares import Controller, CoreShares, find_controller


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Mounts a hierarchy of version 2 with these controllers, and one of version 1 with those."""

    def mount(unified, legacy):
        (tmp_path / "v1").mkdir()
        (tmp_path / "v2").mkdir()
        (tmp_path / "v2/cgroup.subtree_control").write_text(unified)
        lines = f"cgroup2 {tmp_path}/v2 cgroup2 rw 0 0\ncgroup {tmp_path}/v1 cgroup rw,{legacy} 0 0\n"
        (tmp_path / "mounts").write_text(lines)
        monkeypatch.setattr(core_shares, "MOUNTS", tmp_path / "mounts")

    return mount


@pytest.fixture
def bench(monkeypatch):
    """Runs the command with a benchmark that only returns its plan, and the lag of a busy machine."""

    def measure(folder, plan, controller, on_progress):
        return ServicesResult(plan.services, plan.core_share, "AsyncClient", {}, lag_s=2.5, is_trusted=False)

    monkeypatch.setattr(command, "bench_services", measure)
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)
    return lambda *arguments: CliRunner().invoke(command.bench_services_command, arguments)


@pytest.mark.parametrize(
    ("unified", "legacy", "version", "files"),
    [
        ("", "cpu,cpuacct", 1, {"cpu.shares": "8192", "cpu.cfs_period_us": "40000", "cpu.cfs_quota_us": "2500"}),
        ("cpuset cpu io", "name=systemd", 2, {"cpu.weight": "800", "cpu.max": "2500 40000"}),
    ],
)
def test_a_process_gets_its_share_in_the_hierarchy_that_has_the_controller(
    tmp_path, mount, unified, legacy, version, files
):
    mount(unified, legacy)
    controller = find_controller()
    assert controller == Controller(tmp_path / f"v{version}", version)
    CoreShares(controller).limit("node-1", 4711, 1 / 16)
    group = controller.folder / f"qkms-bench-{os.getpid()}-node-1"
    assert {file.name: file.read_text() for file in group.iterdir()} == files | {"cgroup.procs": "4711"}


def test_without_cgroups_the_default_is_whole_cores_and_a_share_is_refused(mount, bench):
    mount("cpuset", "cpuacct")
    default = bench("--json")
    assert '"core_share": 1.0' in default.stdout
    assert "Run this as root" in default.stderr
    refused = bench("--core-share", "1/16")
    assert refused.exit_code == 1
    assert "or give --core-share 1" in refused.stderr


@pytest.mark.parametrize("share", ["0", "1/41", "2", "1/0", "half", "1e999"])
def test_an_impossible_share_is_refused(bench, share):
    assert bench("--core-share", share).exit_code == 2


def test_a_run_with_lagging_services_is_not_trusted(mount, bench):
    mount("cpu", "")
    done = bench("--core-share", "1/16")
    assert "3,200 services" in done.stdout
    assert "do not trust this run" in done.stderr
