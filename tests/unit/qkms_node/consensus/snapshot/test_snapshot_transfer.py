"""Receiving a snapshot: an interrupted transfer resumes, and the member answers its leader during installation."""

import os
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from consensus_rigs.raft_world import MakeWorld, RaftWorld, leader_of
from consensus_rigs.single_member import Member, entry
from consensus_rigs.world_parts import History, Machine
from consensus_rigs.world_steps import others, term_of, write
from qkms_node.consensus.model.messages import Append, AppendResponse, SnapshotChunk, SnapshotResponse
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.snapshot import snapshot_store
from qkms_node.consensus.snapshot.snapshot_file import Meta, SnapshotFile
from qkms_node.consensus.snapshot.snapshot_store import Offer, SnapshotStore

pytestmark = pytest.mark.usefixtures("clock")

PART = 100


def made(folder: Path, history: History, last: int) -> SnapshotFile:
    """Returns a leader's snapshot of its entries of term 1 up to index `last`."""
    machine = Machine(history)
    for index in range(2, last + 1):
        machine.apply(index, index, f"{index}-1".encode())
    meta = Meta(cluster_id="world", index=last, term=1, time_ms=last)
    return SnapshotStore(folder / "leader", "world").write(meta, machine.snapshot())


def chunks(file: SnapshotFile, size: int = PART) -> list[SnapshotChunk]:
    data = file.path.read_bytes()
    meta = file.meta
    return [
        SnapshotChunk(1, meta.index, meta.term, file.size, file.digest, at, data[at : at + size])
        for at in range(0, file.size, size)
    ]


def receive(member: Member, messages: Iterable[object]) -> None:
    """Delivers messages from n2, the leader of term 1."""
    for message in messages:
        member.raft.receive("n2", message)
        member.raft.tick()


def answers(member: Member) -> list[SnapshotResponse]:
    return [message for _, message in member.sent if isinstance(message, SnapshotResponse)]


def arriving(folder: Path, last: int = 20) -> tuple[Member, list[Callable[[], None]]]:
    """Returns a member that has received a complete snapshot, and the pending job that will install it."""
    history = History()
    member = Member(folder, history=history)
    member.jobs = jobs = list[Callable[[], None]]()
    for part in chunks(made(folder, history, last)):
        receive(member, [part])
        jobs.pop(0)()
    assert len(jobs) == 1
    return member, jobs


def test_a_member_answers_its_leader_during_installation(tmp_path: Path) -> None:
    member, jobs = arriving(tmp_path)
    member.sent.clear()
    receive(member, [Append(1, 7, 20, 1, 20, [])])
    assert member.last(AppendResponse) == AppendResponse(1, 7, False, 1)
    assert not any(answer.installed for answer in answers(member))
    jobs.pop(0)()
    member.raft.tick()
    assert answers(member)[-1].installed
    assert member.raft.core.applied_index == 20
    assert member.machine.count == 19


def test_a_snapshot_does_not_replace_a_newer_state(tmp_path: Path) -> None:
    """The next leader still has the entries, so the newer state must not be replaced."""
    member, jobs = arriving(tmp_path)
    receive(member, [Append(1, 7, 1, 0, 30, [entry(index, 1) for index in range(2, 31)])])
    assert member.raft.core.applied_index == 30
    while jobs:
        jobs.pop(0)()
        assert (member.raft.core.applied_index, member.machine.count) == (30, 29)
        member.raft.tick()
    assert answers(member)[-1].installed


def test_entries_after_the_snapshot_are_kept(tmp_path: Path) -> None:
    member, jobs = arriving(tmp_path)
    receive(member, [Append(1, 7, 1, 0, 10, [entry(index, 1) for index in range(2, 31)])])
    assert member.raft.core.applied_index == 10
    jobs.pop(0)()
    receive(member, [Append(1, 8, 30, 1, 30, [])])
    assert (member.raft.core.last_index, member.raft.core.applied_index) == (30, 30)


def test_chunks_received_during_installation_have_no_effect(tmp_path: Path) -> None:
    member, jobs = arriving(tmp_path)
    other = made(tmp_path / "other", History(), 25)
    receive(member, chunks(other))
    jobs.pop(0)()
    member.raft.tick()
    assert member.raft.core.applied_index == 20
    again = Member(tmp_path, history=member.machine.history)
    assert again.raft.core.applied_index == 20


def test_a_snapshot_that_cannot_be_restored_stops_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member, jobs = arriving(tmp_path)

    def refuse(self: Machine, chunks: Iterable[bytes]) -> object:
        raise ValueError("of another version")

    monkeypatch.setattr(Machine, "restore", refuse)
    jobs.pop(0)()
    with pytest.raises(ValueError, match="of another version"):
        member.raft.tick()


def test_installing_a_snapshot_removes_older_files(tmp_path: Path) -> None:
    history = History()
    SnapshotStore(tmp_path / "snapshots", "world").write(
        Meta(cluster_id="world", index=5, term=1, time_ms=0), Machine(history).snapshot()
    )
    member = Member(tmp_path, history=history)
    receive(member, chunks(made(tmp_path, history, 20)))
    assert [path.name[:20] for path in (tmp_path / "snapshots").iterdir()] == [f"{20:020d}"]


# Interrupted transfers.


def offer_of(file: SnapshotFile) -> Offer:
    return Offer(file.meta.index, file.meta.term, file.size, file.digest)


def is_whole(store: SnapshotStore, file: SnapshotFile) -> bool:
    """True if the received file equals `file`."""
    reader = store.complete()
    return reader is not None and reader.finish().digest == file.digest


@pytest.mark.parametrize("restarted", [False, True])
def test_an_interrupted_transfer_resumes(tmp_path: Path, restarted: bool) -> None:
    file = made(tmp_path, History(), 20)
    parts = chunks(file)
    offer = offer_of(file)
    store = SnapshotStore(tmp_path / "snapshots", "world")
    half = len(parts) // 2
    for part in parts[:half]:
        store.receive(offer, part.offset, part.data)
    if restarted:
        store = SnapshotStore(tmp_path / "snapshots", "world")
    assert store.receive(offer, 0, parts[0].data) == half * PART
    for part in parts[half:]:
        held = store.receive(offer, part.offset, part.data)
    assert held == file.size
    assert is_whole(store, file)


def test_a_received_snapshot_is_synced_in_parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_store, "SYNC_BYTES", 3 * PART)
    file = made(tmp_path, History(), 20)
    store = SnapshotStore(tmp_path / "snapshots", "world")
    synced: list[int] = []
    monkeypatch.setattr(os, "fdatasync", lambda number: synced.append(os.fstat(number).st_size))
    for part in chunks(file):
        store.receive(offer_of(file), part.offset, part.data)
    assert synced == list(range(3 * PART, file.size + 1, 3 * PART))
    assert is_whole(store, file)


def test_a_part_lost_in_a_power_cut_is_detected_and_sent_again(tmp_path: Path) -> None:
    file = made(tmp_path, History(), 20)
    parts = chunks(file)
    offer = offer_of(file)
    store = SnapshotStore(tmp_path / "snapshots", "world")
    for part in parts[:3]:
        store.receive(offer, part.offset, part.data)
    (path,) = (tmp_path / "snapshots").glob("*.arriving")
    path.write_bytes(bytes(3 * PART))
    store = SnapshotStore(tmp_path / "snapshots", "world")
    for part in parts:
        store.receive(offer, part.offset, part.data)
    assert store.complete() is None
    assert list((tmp_path / "snapshots").iterdir()) == []
    for part in parts:
        store.receive(offer, part.offset, part.data)
    assert is_whole(store, file)


def test_parts_of_two_snapshots_are_not_mixed(tmp_path: Path) -> None:
    one, other = made(tmp_path / "a", History(), 20), made(tmp_path / "b", History(), 22)
    store = SnapshotStore(tmp_path / "snapshots", "world")
    store.receive(offer_of(one), 0, chunks(one)[0].data)
    store = SnapshotStore(tmp_path / "snapshots", "world")
    for part in chunks(other):
        store.receive(offer_of(other), part.offset, part.data)
    assert len(list((tmp_path / "snapshots").iterdir())) == 1
    assert is_whole(store, other)


def one_behind(make_world: MakeWorld) -> tuple[RaftWorld, str]:
    """A cluster, and a stopped member that will need a snapshot."""
    world = make_world()
    leader = leader_of(world)
    away = others(world, leader)[0]
    world.crash(away)
    write(world, leader, 60)
    return world, away


def test_after_a_disconnection_only_the_missing_chunks_are_sent(make_world: MakeWorld) -> None:
    world, away = one_behind(make_world)
    world.start(away)
    assert world.run(20, until=lambda: len(world.sent_chunks) >= 4)
    world.cut({away}, set(others(world, away)))
    world.run(1)
    sent = world.sent_chunks[-1]
    assert sent.offset < sent.size - len(sent.data), "the transfer was over before the cut"
    world.heal()
    assert world.run(20, until=lambda: _installed(world.reports, away))
    again = [chunk for chunk in world.sent_chunks if chunk.digest == sent.digest]
    assert sum(len(chunk.data) for chunk in again) < sent.size + 4 * world.limits.snapshot_chunk_bytes


def test_chunks_do_not_pile_up_on_a_slow_link(make_world: MakeWorld) -> None:
    """An answer takes longer than the time after which a chunk is first repeated."""
    world, away = one_behind(make_world)
    world.latency_s = 0.11
    world.start(away)
    assert world.run(60, until=lambda: _installed(world.reports, away))
    different = {(chunk.digest, chunk.offset) for chunk in world.sent_chunks}
    assert len(different) > 5
    assert len(world.sent_chunks) <= len(different) + 3


def test_a_leader_keeps_its_majority_while_a_follower_installs(make_world: MakeWorld) -> None:
    world = make_world()
    leader = leader_of(world)
    away, third = others(world, leader)
    world.crash(away)
    write(world, leader, 60)
    world.start(away)
    assert world.run(20, until=lambda: any(n == away and e.endswith("arrived") for n, e, _ in world.reports))
    world.nodes[away].background[0] = (world.now + 5, world.nodes[away].background[0][1])
    world.crash(third)
    term = term_of(world, leader)
    begun = world.now
    raft = world.nodes[leader].raft
    assert raft is not None
    assert world.run(60, until=lambda: _installed(world.reports, away) or raft.core.role is not Role.LEADER)
    assert world.now - begun > 4, "it was installed too soon to tell"
    assert (raft.core.role, term_of(world, away)) == (Role.LEADER, term)
    write(world, leader, 3)
    world.settle()


def _installed(reports: list[tuple[str, str, dict[str, object]]], name: str) -> bool:
    return any(node == name and event == "consensus.snapshot_installed" for node, event, _ in reports)
