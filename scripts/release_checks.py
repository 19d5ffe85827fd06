"""Runs the checks of a release one after the other, and prints the newest result of each.

A check that fails or hangs does not stop the others. Logs and results stay in var/release-checks, so that a single
check can be repeated after a fix. The exit status is 1 if the table shows a failure, also from an earlier run.
"""

import argparse
import json
import os
import secrets
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
CHAOS = ".venv/bin/qkms-chaos"
SEEDS = 50
PROGRESS_S = 60.0
CLEANUP_S = 60.0
PASSED = "passed"
NOT_RUN = "not run"
MAKE_VARIABLES = ("ARGS", "MAKEFLAGS", "MAKELEVEL", "MFLAGS")
"""Through these, the outer make would pass the names of the checks on to `make compare`."""


@dataclass(frozen=True)
class Check:
    """A command that exits with 0 if it passes, and gives its counts in its last line.

    Attributes:
        minutes: Its usual time on two idle cores.
        limit_minutes: The time after which it is stopped, and has failed.
    """

    command: str
    minutes: float
    limit_minutes: float


@dataclass(frozen=True)
class Row:
    """The newest result of a check."""

    check: str
    result: str = NOT_RUN
    minutes: str = ""
    commit: str = ""
    counts: str = ""


def list_checks(seed: int, folder: Path) -> dict[str, Check]:
    """Returns the checks by name. The short ones come first, so that their failures show early.

    Fresh seeds have found more faults than the explorer or the endurance run, so they get the spare time. Five
    minutes are the shortest endurance run that can show a leak. Only Toxiproxy can inject every network fault.
    """
    results = shlex.quote(str(folder / f"seed-{seed}"))
    return {
        "fleet": Check(f"{CHAOS} bench-services --event restart --core-share 1/10 --check", 2, 10),
        "explorer": Check(f"{CHAOS} explore --depth 3 --limit 80 --seed {seed}", 2, 10),
        "windows": Check("make test-windows", 4, 20),
        "seeds": Check(f"{CHAOS} simulate --cluster --seeds {seed}:{seed + SEEDS}", 6, 20),
        "endurance": Check(f"{CHAOS} run endurance --minutes 5 --seed {seed} --dir {results}/endurance", 6, 15),
        "life": Check("make test-life", 10, 25),
        "compare": Check("make compare", 15, 35),
        "playbooks": Check("make test-playbooks", 20, 35),
        "chaos": Check(
            f"{CHAOS} run-all --network toxiproxy --first-seed {seed} --strict --dir {results}", 28, 50
        ),
    }


def run_checks(checks: Mapping[str, Check], names: Sequence[str], folder: Path) -> bool:
    """Runs the checks with these names, and prints the table of all. Returns False if that shows a failure."""
    folder.mkdir(parents=True, exist_ok=True)
    with suppress(KeyboardInterrupt):  # the table then shows which check was interrupted
        for name in names:
            _run_and_record(name, checks[name], folder)
    rows = [_load(name, folder) for name in checks]
    print(f"\n{_format_table(rows)}")
    return all(row.result in (PASSED, NOT_RUN) for row in rows)


def _run_and_record(name: str, check: Check, folder: Path) -> None:
    log = folder / f"{name}.log"
    commit = _describe_commit()
    began_s = time.monotonic()
    _save(Row(name, "INTERRUPTED", commit=commit), folder)
    print(f"{name}: {check.command}\n{name}: takes about {check.minutes:g} min; the log is {log}", flush=True)
    try:
        result = _run(name, check, log)
        counts = _read_last_line(log)
    except OSError as error:
        result = "COULD NOT RUN"
        counts = str(error)
    row = Row(name, result, f"{(time.monotonic() - began_s) / 60:.1f}", commit, counts)
    _save(row, folder)
    print(f"{name}: {row.result} after {row.minutes} min: {row.counts}", flush=True)


def _run(name: str, check: Check, log: Path) -> str:
    environment = {variable: value for variable, value in os.environ.items() if variable not in MAKE_VARIABLES}
    with log.open("w") as output:
        print(f"$ {check.command}", file=output, flush=True)
        process = subprocess.Popen(
            shlex.split(check.command),
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    began_s = time.monotonic()
    try:
        while (left_s := began_s + check.limit_minutes * 60 - time.monotonic()) > 0:
            with suppress(subprocess.TimeoutExpired):
                return "FAILED" if process.wait(min(left_s, PROGRESS_S)) else PASSED
            print(f"{name}: {(time.monotonic() - began_s) / 60:.0f} min: {_read_last_line(log)}", flush=True)
        return "TIMED OUT"
    finally:
        _stop(process)


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Interrupts a check, so that it can remove its hosts and cgroups, and then kills what is left of it."""
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGINT)
        process.wait(CLEANUP_S)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _read_last_line(log: Path) -> str:
    """Returns the check's own last line, without pytest's frame and make's report of the exit status."""
    lines = [line.strip("= ") for line in log.read_text(errors="replace").splitlines()[1:]]
    return next((line for line in reversed(lines) if line and not line.startswith(("make: *", "make["))), "")


def _describe_commit() -> str:
    command = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()


def _save(row: Row, folder: Path) -> None:
    (folder / f"{row.check}.json").write_text(json.dumps(asdict(row)))


def _load(name: str, folder: Path) -> Row:
    try:
        return Row(**json.loads((folder / f"{name}.json").read_text()))
    except FileNotFoundError:
        return Row(name)


def _format_table(rows: Sequence[Row]) -> str:
    table = [list(asdict(rows[0])), *(list(asdict(row).values()) for row in rows)]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    return "\n".join("  ".join(map(str.ljust, cells, widths, strict=False)).rstrip() for cells in table)


def main() -> None:
    folder = ROOT / "var/release-checks"
    seed = secrets.randbelow(10**9)
    checks = list_checks(seed, folder)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="CHECK", help=f"run only these of: {', '.join(checks)}")
    names = parser.parse_args().names or list(checks)
    for name in names:
        if name not in checks:
            parser.error(f"there is no check {name}; choose from {', '.join(checks)}")
    # A background job inherits an ignored SIGINT, and would pass that on to the checks.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    print(f"seed {seed}; about {sum(checks[name].minutes for name in names):g} min on two idle cores", flush=True)
    sys.exit(not run_checks(checks, names, folder))


if __name__ == "__main__":
    main()
