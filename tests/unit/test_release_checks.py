"""The script behind `make release-checks`, with shell commands in place of the checks."""

import fcntl
import runpy
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest

from runbooks.documented_commands import ROOT, problem_of

script = SimpleNamespace(**runpy.run_path(str(ROOT / "scripts/release_checks.py")))


def shell(text, limit_minutes=1.0):
    return script.Check(shlex.join(["sh", "-c", text]), 0, limit_minutes)


@pytest.fixture
def run(tmp_path, capsys, monkeypatch):
    """Returns whether the run has passed, and the words of its table by check."""

    def run(checks, *names, commit="abc1234"):
        monkeypatch.setitem(script.run_checks.__globals__, "_describe_commit", lambda: commit)
        has_passed = script.run_checks(checks, names or list(checks), tmp_path)
        head, *rows = map(str.split, capsys.readouterr().out.split("\n\n")[-1].splitlines())
        assert head == ["check", "result", "minutes", "commit", "counts"]
        return has_passed, {name: " ".join(word for word in rest if "." not in word) for name, *rest in rows}

    return run


def test_a_failure_does_not_stop_the_other_checks(run, tmp_path):
    checks = {
        "bad": shell("echo 1 of 30 rows failed >&2; echo 'make: *** [compare] Error 1'; exit 2"),
        "missing": script.Check("./missing", 0, 1),
        "good": shell("echo collecting; echo '=== 9 passed ==='; echo"),
    }
    assert run(checks) == (
        False,
        {
            "bad": "FAILED abc1234 1 of 30 rows failed",
            "missing": "COULD NOT RUN abc1234 [Errno 2] No such file or directory:",
            "good": "passed abc1234 9 passed",
        },
    )
    assert "\ncollecting\n" in (tmp_path / "good.log").read_text()


def test_a_repeated_check_replaces_only_its_own_row(run):
    checks = {"one": shell("false"), "two": shell("false"), "three": shell("true")}
    run(checks, "one", "two")
    checks |= {"one": shell("true"), "two": shell("true")}
    assert run(checks, "one", commit="def5678") == (
        False,
        {"one": "passed def5678", "two": "FAILED abc1234", "three": "not run"},
    )
    assert run(checks, "two")[0]


def test_a_check_that_hangs_fails_and_is_killed_with_its_children(run, tmp_path, monkeypatch):
    monkeypatch.setitem(script.run_checks.__globals__, "CLEANUP_S", 0.1)
    hang = shell(f"trap '' INT; flock {tmp_path}/lock sleep 1000; true", limit_minutes=0.005)
    assert run({"hang": hang, "next": shell("true")}) == (
        False,
        {"hang": "TIMED OUT abc1234", "next": "passed abc1234"},
    )
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # returns once the children have ended


def test_the_names_of_checks_do_not_reach_an_inner_make(run, monkeypatch):
    monkeypatch.setenv("ARGS", "compare")
    monkeypatch.setenv("MAKEFLAGS", "-- ARGS=compare")
    assert run({"compare": shell('test -z "$ARGS$MAKEFLAGS"')})[0]


def test_the_real_checks_are_valid_commands_that_fit_100_minutes():
    checks = script.list_checks(123_456_789, Path("var")).values()
    for check in checks:
        program, *arguments = shlex.split(check.command)
        assert problem_of([Path(program).name, *arguments]) == ""
    assert sum(check.minutes for check in checks) <= 100
