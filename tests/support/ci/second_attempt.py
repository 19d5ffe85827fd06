"""Gives a few failed tests of real processes or threads one second attempt, alone in a new interpreter.

A pass is printed as flaky, and is an open bug, because the race may be the product's. Other failures are final: a
simulation is deterministic, and a property test or a history checker has found a counterexample.
"""

import re
import subprocess
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

import pytest

from ci.verdicts import BrokenVerdict

MAX_TESTS = 3
TIMEOUT_S = 300
_SIMULATES = re.compile(r"^from (qkms_chaos\.simulation|simulations|mixed_use)\b", re.MULTILINE)
_concurrent_files = set()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Notes the files whose tests or fixtures start a thread or a process."""

    def noting(start):
        def note(*arguments, **options):
            _concurrent_files.add(item.path)
            return start(*arguments, **options)

        return note

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading.Thread, "start", noting(threading.Thread.start))
        patch.setattr(subprocess.Popen, "__init__", noting(subprocess.Popen.__init__))
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.excinfo is not None:
        report.may_be_a_race = _can_race(item) and not call.excinfo.errisinstance(BrokenVerdict)
    return report


def _can_race(item):
    if "simulated" in item.nodeid.partition("::")[0].split("/") or _SIMULATES.search(item.path.read_text()):
        return False
    markers = {marker.name for marker in item.iter_markers()}
    return "hypothesis" not in markers and (item.path in _concurrent_files or bool(markers & {"node", "cluster"}))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_sessionfinish(session):
    yield
    if hasattr(session.config, "workerinput") or session.exitstatus != pytest.ExitCode.TESTS_FAILED:
        return
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    failures = [*reporter.stats.get("failed", []), *reporter.stats.get("error", [])]
    tests = sorted({each.nodeid for each in failures})
    if not 0 < len(tests) <= MAX_TESTS or not all(getattr(each, "may_be_a_race", False) for each in failures):
        return
    reporter.section("second attempt")
    reporter.flush()
    if _pass_alone(tests, session.config.rootpath):
        for each in failures:
            reporter.write_line(f"FLAKY {each.nodeid} is an open bug. Its first attempt:\n{each.longreprtext}")
        reporter.section(f"passed, with {len(tests)} flaky")
        session.exitstatus = pytest.ExitCode.OK


def _pass_alone(tests, root):
    """Whether all these tests pass within the time limit. A skipped test has not passed."""
    with TemporaryDirectory() as folder:
        results = Path(folder, "results.xml")
        command = [sys.executable, "-m", "pytest", f"--junitxml={results}", *tests]
        done = subprocess.run(["timeout", "--verbose", "--kill-after=10", str(TIMEOUT_S), *command], cwd=root)
        return done.returncode == 0 and ElementTree.parse(results).find(".//skipped") is None  # noqa: S314
