"""Limits processes to a share of a core, with the CPU controller of Linux's cgroups, in version 1 or 2."""

import errno
import os
from dataclasses import dataclass
from fractions import Fraction
from functools import partial
from pathlib import Path

import click

from qkms_dev.cluster.waits import NotYet, wait_for

MOUNTS = Path("/proc/self/mounts")
PERIOD_US = 40_000
"""A process gets its share once in each period. The default of 100 ms would delay every call noticeably."""
MIN_SHARE = 1_000 / PERIOD_US
"""The kernel's smallest quota is a millisecond."""
WEIGHT = 8
"""A group outweighs this many ordinary programs, so that it gets its share on a busy machine too."""
EMPTY_TIMEOUT_S = 5.0


class CannotLimit(Exception):
    """This process cannot create cgroups with a CPU limit; the message says why."""


@dataclass(frozen=True)
class Controller:
    """The folder at which the CPU controller is mounted, and the version of its cgroups."""

    folder: Path
    version: int


def parse_share(_: click.Context, __: click.Parameter, text: str | None) -> float | None:
    """The callback of an option `--core-share`."""
    if text is None:
        return None
    try:
        share = float(Fraction(text))
    except ValueError, ArithmeticError:
        raise click.BadParameter(f"{text!r} is not a number such as 1/16 or 0.1") from None
    if not MIN_SHARE <= share <= 1:
        raise click.BadParameter(f"{text!r} must be between 1/{1 / MIN_SHARE:.0f} and 1")
    return share


def find_controller() -> Controller:
    """Returns the CPU controller, if this process may create groups in it. Raises CannotLimit."""
    for line in MOUNTS.read_text().splitlines():
        _, path, kind, options, *_ = line.split()
        folder = Path(path)
        if kind == "cgroup" and "cpu" in options.split(","):
            version = 1
        elif kind == "cgroup2" and "cpu" in (folder / "cgroup.subtree_control").read_text().split():
            version = 2
        else:
            continue
        if not os.access(folder, os.W_OK):
            raise CannotLimit(f"this user may not create cgroups in {folder}")
        return Controller(folder, version)
    raise CannotLimit("no mounted cgroup has the CPU controller enabled")


class CoreShares:
    """Gives each process a cgroup, under a name of the caller's choice. Without a controller, it does nothing."""

    def __init__(self, controller: Controller | None) -> None:
        self._controller = controller
        self._groups: set[Path] = set()

    def limit(self, name: str, pid: int, share: float) -> None:
        """Limits a process, with all its threads, to `share` cores. Raises OSError."""
        if self._controller is None:
            return
        quota_us = round(share * PERIOD_US)
        settings: dict[str, int | str]
        if self._controller.version == 1:
            settings = {"cpu.shares": 1024 * WEIGHT, "cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us}
        else:
            settings = {"cpu.weight": 100 * WEIGHT, "cpu.max": f"{quota_us} {PERIOD_US}"}
        group = self._controller.folder / f"qkms-bench-{os.getpid()}-{name}"
        group.mkdir(exist_ok=True)
        self._groups.add(group)
        for file, value in (*settings.items(), ("cgroup.procs", pid)):
            (group / file).write_text(str(value))

    def close(self) -> None:
        """Removes the groups, whose processes must have been ended. Raises WaitExpired."""
        while self._groups:
            group = self._groups.pop()
            wait_for(f"{group} to be empty", partial(_remove, group), EMPTY_TIMEOUT_S)


def _remove(group: Path) -> None:
    try:
        group.rmdir()
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        raise NotYet("it still has a process") from None
