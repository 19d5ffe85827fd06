"""Disks reverted to an earlier image, as with virtual machines, cause no loss of acknowledged writes."""

import shutil
import time
from pathlib import Path

import pytest

from consensus_rigs.raft_world import MakeWorld, RaftWorld, leader_of
from consensus_rigs.world_steps import write
from qkms_node.consensus.journal.newcomer import accept_loss
from qkms_node.consensus.journal.starts import Starts


def go_back(world: RaftWorld, name: str, since: str) -> None:
    folder = world.nodes[name].folder
    shutil.rmtree(folder)
    shutil.copytree(folder.with_name(since), folder)


def keep(world: RaftWorld, name: str, image: str) -> None:
    folder = world.nodes[name].folder
    shutil.copytree(folder, folder.with_name(image))


def test_a_member_with_a_reverted_disk_does_not_help_to_elect_a_stale_leader(make_world: MakeWorld) -> None:
    world = make_world()
    write(world, leader_of(world), 3)
    world.crash("n3")
    keep(world, "n3", "old")
    world.start("n3")
    write(world, leader_of(world), 1)
    world.crash("n2")
    assert world.run(10, until=lambda: leader_of(world) in ("n1", "n3"))
    write(world, leader_of(world), 5)
    world.crash("n1")
    world.crash("n3")
    go_back(world, "n3", "old")
    world.start("n3")
    world.start("n2")
    assert not world.run(20, until=lambda: world.nodes["n2"].raft.core.leader), "neither may lead without n1"
    assert ("n3", "consensus.disk_went_back", {"peer": "n2"}) in world.reports
    assert world.newcomers() == ["n3"]
    world.start("n1")
    world.settle()
    assert world.newcomers() == []


def test_a_rebuilt_member_that_has_caught_up_may_vote(make_world: MakeWorld) -> None:
    world = make_world()
    write(world, leader_of(world), 3)
    world.crash("n2")
    world.crash("n3")
    world.wipe("n3")
    world.start("n3")
    world.run(2)
    assert world.newcomers() == ["n3"]
    world.start("n2")
    assert world.run(10, until=lambda: not world.newcomers())
    world.crash("n2")
    assert world.run(10, until=lambda: leader_of(world) in ("n1", "n3"))
    write(world, leader_of(world), 3)
    world.crash("n1")
    world.start("n2")
    assert world.run(10, until=lambda: leader_of(world) in ("n2", "n3")), "n3 votes"
    world.settle()
    assert not [report for report in world.reports if report[1] == "consensus.disk_went_back"]


def test_an_operator_can_accept_the_loss_of_a_majority_of_disks(make_world: MakeWorld) -> None:
    world = make_world()
    write(world, leader_of(world), 3)
    world.settle()
    for name in world.nodes:
        world.crash(name)
    for name in ("n1", "n2"):
        world.wipe(name)
    for name in world.nodes:
        world.start(name)
    assert not world.run(20, until=lambda: world.nodes["n3"].raft.core.leader), "n3 is not the majority"
    world.crash("n1")
    assert accept_loss(world.nodes["n1"].folder / "journal")
    assert not accept_loss(world.nodes["n1"].folder / "journal"), "it is done"
    world.start("n1")
    assert leader_of(world) == "n3"
    write(world, "n3", 1)
    world.settle()
    assert world.newcomers() == []


def test_a_disk_still_knows_a_start_before_the_clock_was_set_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that was down since then remembers that start."""
    now = time.time_ns()
    early = []
    for ahead_s in (3_600, 3_660, 0, 60):
        monkeypatch.setattr(time, "time_ns", lambda ahead_s=ahead_s: now + ahead_s * 10**9)
        starts = Starts(tmp_path)
        starts.whole = True
        starts.settle()
        early.append(starts.latest)
    assert all(map(Starts(tmp_path).include, early))


def test_a_member_whose_start_ids_are_damaged_does_not_help_a_reverted_disk(make_world: MakeWorld) -> None:
    """n2 has forgotten the later start of n3, but also its own starts, which n3 remembers."""
    world = make_world()
    write(world, leader_of(world), 3)
    world.crash("n3")
    keep(world, "n3", "old")
    world.start("n3")
    write(world, leader_of(world), 1)
    world.crash("n2")
    assert world.run(10, until=lambda: leader_of(world) in ("n1", "n3"))
    write(world, leader_of(world), 5)
    world.crash("n1")
    world.crash("n3")
    go_back(world, "n3", "old")
    (world.nodes["n2"].folder / "journal" / "starts").write_bytes(b"\xc1")
    world.start("n3")
    world.start("n2")
    assert not world.run(20, until=lambda: world.nodes["n2"].raft.core.leader), "neither may lead without n1"
    assert ("n2", "consensus.disk_went_back", {"peer": "n3"}) in world.reports
    assert world.newcomers() == ["n2"]
