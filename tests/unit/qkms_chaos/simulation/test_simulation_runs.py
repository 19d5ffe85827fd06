"""Runs seeds of every profile on the real engine, and checks that a seed determines a run completely."""

import os
import subprocess
import sys
from random import SystemRandom

import pytest

from qkms_chaos.simulation.campaign import Tally, run_all, tasks
from qkms_chaos.simulation.command import replay_command
from qkms_chaos.simulation.faults import PROFILES
from qkms_chaos.simulation.run import Task, run

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_known_seed_of_every_profile_breaks_nothing(nodes: int) -> None:
    """`make soak` runs thousands more."""
    for task in tasks(PROFILES, nodes, range(1)):
        outcome = run(task)
        assert outcome.violation is None, replay_command(task)
        assert outcome.acknowledged > 20
        assert outcome.barriers > 5


@pytest.mark.soak(reason="CI runs fixed seeds")
@pytest.mark.parametrize("nodes", [3, 5])
def test_fresh_random_seeds_break_nothing(nodes: int) -> None:
    first = SystemRandom().randrange(10**9)
    seeds = range(first, first + 10)  # a single seed may have so many faults that it does little work
    tallies: dict[str, Tally] = run_all(tasks(PROFILES, nodes, seeds), None, lambda _: None)
    failed = [
        f"{outcome.violation}: {replay_command(outcome.task)}"
        for tally in tallies.values()
        for outcome in tally.failed
    ]
    assert not failed
    for profile, tally in tallies.items():
        assert tally.acknowledged > 20 * tally.runs, (profile, seeds)
        assert tally.barriers > 5 * tally.runs, (profile, seeds)


def test_a_snapshot_may_replace_a_longer_conflicting_tail() -> None:
    """The log of a deposed leader ends in entries that conflict with the snapshot it receives, and is replaced."""
    assert run(Task("snapshots", 5, 430263464)).violation is None


def test_a_member_that_lost_its_disk_does_not_lead_before_it_has_caught_up() -> None:
    """The member got a snapshot and stood for election, but lacked an entry that it had acknowledged before."""
    assert run(Task("lost-disk", 3, 1235)).violation is None


def test_a_write_after_healing_is_repeated_at_the_restarted_process() -> None:
    """A background write fails on a full disk, and the node stops because of it only after healing."""
    assert run(Task("full-disk", 3, 992)).violation is None


@pytest.mark.cluster
def test_a_run_does_not_depend_on_string_hashes() -> None:
    program = (
        "from hashlib import sha256; from qkms_chaos.simulation.run import *;"
        "print(sha256(repr(run(Task('mixed', 5, 7), trace=True).timeline).encode()).hexdigest())"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(digests) == 1


def test_profiles_cause_the_faults_they_are_named_for() -> None:
    """The timelines contain the effects of the faults."""
    for profile, sign in {
        "kill": "killed",
        "kill-at-write": "killed at a write",
        "power-loss": "lost power",
        "snapshots": "snapshot_installed",
        "full-disk": "disk_low",
        "partitions": "stopped_leading",
        "pause": "stopped_leading",
        "slow-clocks": "stopped_leading",
        "membership": "removed",
        "membership-crashes": "snapshot_installed",
        "lost-disk": "lost its disk",
    }.items():
        outcomes = (run(Task(profile, 3, seed), trace=True) for seed in range(12))
        assert any(sign in f"{what} {details}" for o in outcomes for _, _, _, what, details in o.timeline), profile
