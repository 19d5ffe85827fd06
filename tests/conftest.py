"""Settings of the whole test suite: deadlines, grouping of tests by process, markers, and skipped tests."""

import gc
import os
import subprocess
from collections.abc import Generator
from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling

from other_programs import OPTIONAL
from qkms_dev.cluster.waits import VARIABLE
from skipped_pauses import SkippedPauses

SHARED = "tests/integration/shared_cluster"

NO_SKIPS = "QKMS_NO_SKIPS"

NODE_FIXTURES = {"cluster", "sdk", "pair", "quiet_pair", "kme"}
NODE_MODULES = {
    "local_node",
    "agent_ends",
    "qkms_client.testing.server",
    "qkms_node.consensus.net.mesh",
    "tests.unit.qkms_qkd.kme_network",
}
SIMULATIONS = ("directed", "tests.unit.qkms_node.consensus.raft_world", "qkms_chaos.simulation")

# Waits end as soon as their condition holds; the factor is for slow or busy machines.
os.environ.setdefault(VARIABLE, "5")


class Scheduling(LoadFileScheduling):
    """Runs the tests of one file in one process, and all tests of the shared cluster together."""

    def _split_scope(self, nodeid: str) -> str:
        file = super()._split_scope(nodeid)
        return SHARED if file.startswith(SHARED) else file


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Scheduling:
    return Scheduling(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempts modules and collected tests from garbage collection, which would traverse them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture
def skipped_pauses(monkeypatch: pytest.MonkeyPatch) -> SkippedPauses:
    """A context manager for calls of the SDK that are expected to fail at their deadline."""
    return SkippedPauses(monkeypatch)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks all tests of files that start nodes or programs or simulate them, which `make unit` leaves out."""
    for item in items:
        names = vars(getattr(item, "module", None) or object)
        modules = {getattr(value, "__module__", None) or "" for value in names.values()}
        starts = names.get("subprocess") is subprocess or bool(modules & NODE_MODULES)
        starts = starts or any(module.startswith(SIMULATIONS) for module in modules)
        if starts or NODE_FIXTURES & set(getattr(item, "fixturenames", ())):
            item.add_marker("node")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Tests are skipped when a tool is missing. With QKMS_NO_SKIPS=1, as in CI, such a test fails instead.

    Programs that `make test-tools` cannot install everywhere may be missing even there.
    """
    report = yield
    if report.skipped and os.environ.get(NO_SKIPS) == "1" and OPTIONAL not in str(report.longrepr):
        report.outcome, report.longrepr = "failed", f"{NO_SKIPS}=1, but this test was skipped: {report.longrepr}"
    return report
