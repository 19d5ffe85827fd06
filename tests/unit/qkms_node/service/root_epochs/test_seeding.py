"""Seeding over several nodes that share one ledger and an in-memory QKD network.

The cluster has no sites, as during an upgrade; tests/simulated/test_sites.py has those that do.
"""

import asyncio
import gc
import threading
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ledgers.ledger_world import request
from qkd_rigs.seeding_cluster import ANYTHING, NODES, SeedingCluster, SeedingSite
from qkms_node.access.guard import Guard
from qkms_node.config.sections import (
    SealSection,
)
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import BootstrapMembers, RegisterNode, RemoveMember
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots.records import EpochState
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.root_epochs.node_seal import NodeSeal
from qkms_node.service.root_store.roots import RootStore, RootStoreError
from qkms_node.service.root_store.seals.factory import SealFactory


async def test_a_root_is_seeded_from_every_link_and_equal_everywhere(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(4):
        await cluster.turn()
    root = cluster.root(1)
    assert (cluster.active, root.grade, root.confirmed) == (1, Grade.QKD_PQC, NODES)
    assert len(root.qkd_key_ids) == 2
    assert len({bytes(s.roots.root(root).reveal()) for s in cluster.sites.values()}) == 1


@pytest.mark.parametrize("unusable", [b"\xff" * 1184, b""])
async def test_a_member_with_an_invalid_public_key_does_not_block_seeding(tmp_path: Path, unusable: bytes) -> None:
    cluster = SeedingCluster(tmp_path)
    await Proposer(cluster.replica, 1.0).execute(RegisterNode("node-3", unusable, bytes(32)))
    for _ in range(6):
        await cluster.turn(only=("node-1", "node-2"))
    assert cluster.root(cluster.active).confirmed == ("node-1", "node-2")


async def test_require_qkd_waits_and_names_the_kme(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.down = {"node-1"}
    for _ in range(20):
        await cluster.turn()
    assert cluster.active == 0
    assert "kme-of-node-1" in cluster.sites["node-1"].seeder.waiting
    cluster.fibre.down = set()
    for _ in range(20):
        await cluster.turn()
    assert cluster.root(cluster.active).grade is Grade.QKD_PQC


async def test_prefer_qkd_falls_back_and_reseeds_when_qkd_returns(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, "prefer_qkd")
    cluster.fibre.down = {"node-1"}
    for _ in range(10):
        await cluster.turn()
    first = cluster.active
    assert cluster.root(first).grade is Grade.PQC
    assert cluster.root(first).qkd_key_ids == ()
    for _ in range(10):
        await cluster.turn()
    assert cluster.active == first, "no repeated epochs while QKD is unavailable"
    cluster.fibre.down = set()
    for _ in range(20):
        await cluster.turn()
    assert cluster.root(cluster.active).grade is Grade.QKD_PQC
    assert cluster.active == first + 1


async def test_the_policy_can_be_to_wait_for_an_empty_store(tmp_path: Path) -> None:
    for action, grade in (("wait", Grade.QKD_PQC), ("fall_back", Grade.PQC)):
        (tmp_path / action).mkdir()
        cluster = SeedingCluster(tmp_path / action, "prefer_qkd")
        cluster.set_root(on_exhaustion=action)
        cluster.fibre.empty = True
        for _ in range(15):
            await cluster.turn()
        if action == "wait":
            assert cluster.active == 0
            assert "STORE_EXHAUSTED" in cluster.sites["node-1"].seeder.waiting
            cluster.fibre.empty = False
            for _ in range(15):
                await cluster.turn()
        assert cluster.root(cluster.active).grade is grade
        assert ("STORE_EXHAUSTED" in cluster.root(cluster.active).fallback) == (grade is Grade.PQC)


@pytest.mark.parametrize("reported", [True, False], ids=["the status says so", "the KME does not tell"])
@pytest.mark.parametrize("policy", ["require_qkd", "prefer_qkd"])
@pytest.mark.slow
async def test_with_refuse_an_exhausted_store_refuses_each_request_once(
    tmp_path: Path, policy: str, reported: bool
) -> None:
    cluster = SeedingCluster(tmp_path, policy)
    cluster.set_root(on_exhaustion="refuse", fallback_after_ms=0)
    for _ in range(4):
        await cluster.turn()
    assert cluster.active == 1
    cluster.fibre.empty = True
    cluster.fibre.tells_count = reported
    for asked in (1, 2):
        await cluster.ask(1)
        for _ in range(10):
            await cluster.turn()
        with cluster.store.view() as state:
            refused = [e.name for e in state.events if e.type is EventType.ROOT_REFUSED]
            assert refused == ["rootEpochs/1"] * asked, "each request is answered once"
            assert not state.root_requested, "the request is not kept"
            assert "STORE_EXHAUSTED" in state.root_refusals[1].reason
        assert (cluster.active, cluster.sites["node-1"].seeder.waiting) == (1, "")
    cluster.fibre.empty = False
    for _ in range(10):
        await cluster.turn()
    assert cluster.active == 1, "a refused epoch is not created later by itself"
    await cluster.ask(1)
    for _ in range(6):
        await cluster.turn()
    assert (cluster.active, cluster.root(2).grade) == (2, Grade.QKD_PQC)


async def test_a_rotation_by_age_is_refused_once_and_made_when_there_are_keys(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, rotation_period_ms=60_000)
    cluster.set_root(on_exhaustion="refuse")
    for _ in range(4):
        await cluster.turn()
    cluster.fibre.empty = True
    cluster.now_ms += 60_000
    await cluster.turn()
    reported = cluster.proposals
    with cluster.store.view() as state:
        assert 1 in state.root_refusals
    for leader in ("node-1", "node-2", "node-1"):
        for _ in range(5):
            await cluster.turn(leader)
        assert cluster.sites[leader].seeder.waiting.startswith("refused: ")
    assert cluster.proposals == reported, "no leader reports it twice"
    cluster.fibre.empty = False
    for _ in range(4):
        await cluster.turn()
    assert cluster.active == 2


@pytest.mark.parametrize("tells_count", [True, False])
async def test_a_needed_root_is_refused_and_made_when_there_are_keys(tmp_path: Path, tells_count: bool) -> None:
    cluster = SeedingCluster(tmp_path, "prefer_qkd")
    cluster.set_root(on_exhaustion="refuse", fallback_after_ms=0)
    for _ in range(4):
        await cluster.turn()
    cluster.fibre.empty = True
    cluster.fibre.tells_count = tells_count
    with cluster.store.view() as state:
        state.root_needed = True
    for _ in range(10):
        await cluster.turn()
    with cluster.store.view() as state:
        assert 1 in state.root_refusals
    assert cluster.active == 1, "it is not created without QKD"
    cluster.fibre.empty = False
    for _ in range(20):
        await cluster.turn()
    assert (cluster.active, cluster.root(2).grade) == (2, Grade.QKD_PQC)


async def test_with_refuse_links_that_are_down_are_still_waited_for(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.set_root(on_exhaustion="refuse")
    cluster.fibre.down = {"node-1"}
    for _ in range(6):
        await cluster.turn()
    with cluster.store.view() as state:
        assert not state.root_refusals
    cluster.fibre.down = set()
    for _ in range(20):
        await cluster.turn()
    assert cluster.active == 1


async def test_a_flapping_link_does_not_end_the_fallback(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, "prefer_qkd")
    cluster.set_root(resume_after_ms=5_000)
    cluster.fibre.down = {"node-1"}
    for _ in range(10):
        await cluster.turn()
    first = cluster.active
    for _ in range(15):
        cluster.fibre.down = set() if cluster.fibre.down else {"node-1"}
        await cluster.turn()
    assert cluster.active == first
    cluster.fibre.down = set()
    for _ in range(8):
        await cluster.turn()
    assert (cluster.active, cluster.root(first + 1).grade) == (first + 1, Grade.QKD_PQC)


async def test_a_wrong_key_aborts_the_epoch_and_names_the_kme(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.wrong = {"node-3"}
    for _ in range(4):
        await cluster.turn()
    assert cluster.active == 0
    aborted = cluster.root(1)
    assert aborted.state is EpochState.ABORTED
    assert "node-3" in aborted.reason
    assert "kme-of-node-3" in aborted.reason
    assert "kme-of-node-1" in aborted.reason, "it cannot be told which end delivered the wrong key"
    cluster.fibre.wrong = set()
    for _ in range(40):
        await cluster.turn()
    assert cluster.root(cluster.active).state is EpochState.ACTIVE
    assert not set(cluster.root(cluster.active).qkd_key_ids) & set(aborted.qkd_key_ids)


async def test_a_key_delivered_twice_does_not_seed_an_epoch(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(4):
        await cluster.turn()
    cluster.fibre.repeat = cluster.root(1).qkd_key_ids[0]
    with cluster.store.view() as state:
        state.root_requested = True
    for _ in range(10):
        await cluster.turn()
    assert cluster.active == 1
    assert "KEY_REPLAYED" in cluster.sites["node-1"].seeder.waiting


async def test_a_new_leader_continues_a_staged_epoch(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    await cluster.turn(only=("node-2", "node-3"))
    await cluster.turn()
    assert cluster.root(1).state is EpochState.STAGED
    for _ in range(3):
        await cluster.turn(leader="node-2", only=("node-2", "node-3"))
    assert cluster.active == 1
    assert cluster.root(1).confirmed == ("node-2", "node-3")
    await cluster.turn()
    assert cluster.root(1).confirmed == NODES, "the old leader had stored its root before staging it"


async def test_an_epoch_without_a_quorum_is_aborted(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    await cluster.turn()
    assert cluster.root(1).state is EpochState.STAGED
    for _ in range(10):
        await cluster.turn(only=("node-1",))
    assert cluster.root(1).state is EpochState.ABORTED
    assert "node-2, node-3" in cluster.root(1).reason


async def test_a_node_that_lost_its_store_receives_the_root_again(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(4):
        await cluster.turn()
    (tmp_path / "node-3" / "roots.sealed").unlink()
    cluster.sites["node-3"] = SeedingSite(cluster, "node-3")
    for _ in range(6):
        await cluster.turn()
    root = cluster.root(1)
    assert cluster.sites["node-3"].roots.holds(root)
    assert root.shares["node-3"].qkd_key_id, "the root of a QKD epoch is sent only under a QKD key"


async def test_a_lost_root_is_sent_again_whatever_the_kme_answers_about_its_spent_key(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.spent = set()
    for _ in range(4):
        await cluster.turn()
    (tmp_path / "node-3" / "roots.sealed").unlink()
    cluster.restart("node-3")
    for _ in range(6):
        await cluster.turn()
    assert cluster.sites["node-3"].roots.holds(cluster.root(1))


async def test_a_leader_gets_a_root_that_a_removed_member_had_sealed_for_it(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    proposer = Proposer(cluster.replica, 1.0)
    await proposer.execute(BootstrapMembers(Members(cluster.config("node-1")).initial))
    await cluster.turn()
    cluster.fibre.down = {"node-3"}
    for _ in range(4):
        await cluster.turn()
    assert cluster.root(1).confirmed == ("node-1", "node-2")
    await proposer.execute(RemoveMember(request(), "node-1"))
    cluster.fibre.down = set()
    cluster.fibre.gone = {"node-1"}
    for _ in range(10):
        await cluster.turn(leader="node-3", only=("node-2", "node-3"))
    assert cluster.active == 2, "the new leader replaces the root that the removed member knows"


@pytest.mark.slow
async def test_retries_for_a_rejected_root_envelope_back_off(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(4):
        await cluster.turn()
    (tmp_path / "node-3" / "roots.sealed").unlink()
    cluster.sites["node-3"] = SeedingSite(cluster, "node-3")
    cluster.fibre.wrong = {"node-3"}
    before = len(cluster.fibre.keys)
    for _ in range(600):
        await cluster.turn(passing_ms=100)
    drawn = len(cluster.fibre.keys) - before
    assert 8 <= drawn <= 16, "1, 2, 4, 8, 16 s apart on each of two links, not one key per pass"
    waiting = cluster.sites["node-1"].redistribution.waiting
    assert "node-3 needs root epoch 1" in waiting
    assert "kme-of-node-3" in waiting
    cluster.fibre.wrong = set()
    for _ in range(170):
        await cluster.turn(passing_ms=100)
    assert cluster.sites["node-3"].roots.holds(cluster.root(1))
    assert not cluster.sites["node-1"].redistribution.waiting


async def test_roots_survive_a_restart_of_every_node(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(4):
        await cluster.turn()
    before = bytes(cluster.sites["node-2"].roots.root(cluster.root(1)).reveal())
    cluster.sites = {n: SeedingSite(cluster, n) for n in NODES}
    for _ in range(3):
        await cluster.turn()
    assert cluster.active == 1
    assert bytes(cluster.sites["node-3"].roots.root(cluster.root(1)).reveal()) == before


async def test_the_root_store_refuses_a_readable_or_foreign_key_file(tmp_path: Path) -> None:
    def store(node_id: str) -> RootStore:
        section = SealSection(mode="keyfile", key_file=tmp_path / "seal.key")
        return RootStore(tmp_path, SealFactory(section, "test", node_id), "test", node_id)

    store("node-1")
    (tmp_path / "seal.key").chmod(0o644)
    with pytest.raises(RootStoreError, match="0644"):
        store("node-1")
    (tmp_path / "seal.key").chmod(0o600)
    with pytest.raises(RootStoreError, match="cannot be opened"):
        store("node-2")
    (tmp_path / "seal.key").write_bytes(b"short")
    with pytest.raises(RootStoreError, match="5 bytes"):
        store("node-1")
    (tmp_path / "seal.key").unlink()
    with pytest.raises(RootStoreError, match="is missing; mount its disk"):
        store("node-1")
    assert not (tmp_path / "seal.key").exists(), "a new one would not open the store"


async def test_a_node_is_not_unsealed_after_the_caller_gave_up_and_sealed_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = SeedingCluster(tmp_path)
    site = cluster.sites["node-1"]
    config = cluster.config("node-1")
    guard = Guard((ANYTHING,))
    node_seal = NodeSeal(config, guard, cluster.replica, cluster.store, site.roots, site.voter, AsyncMock())
    assert await node_seal.seal("operator", even_if_last=False)
    begun = threading.Event()
    go_on = threading.Event()
    open_store = site.roots._open

    def slowly(*arguments):
        opened = open_store(*arguments)
        begun.set()
        go_on.wait()
        return opened

    monkeypatch.setattr(site.roots, "_open", slowly)
    unhandled = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    unsealing = asyncio.create_task(node_seal.unseal("operator", b""))
    await asyncio.to_thread(begun.wait)
    unsealing.cancel()
    queued = asyncio.create_task(node_seal.unseal("operator", b""))
    await asyncio.wait([unsealing])
    try:
        assert not await node_seal.seal("operator", even_if_last=False), "it does not wait for the thread"
    finally:
        go_on.set()
    with pytest.raises(QkmsError, match="sealed again"):
        await queued
    assert site.roots.sealed
    assert await node_seal.unseal("operator", b"")
    del unsealing
    gc.collect()
    assert not unhandled, "the error of an abandoned call is expected"


async def test_a_late_member_receives_the_root_without_a_new_epoch(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    for _ in range(6):
        await cluster.turn(only=("node-1", "node-2"))
    assert cluster.active == 1
    assert "node-3" not in cluster.root(1).shares
    for _ in range(4):
        await cluster.turn()
    assert cluster.active == 1
    assert cluster.sites["node-3"].roots.holds(cluster.root(1))
    assert cluster.root(1).confirmed == NODES
