"""Several nodes: epochs rotate, versions are rewrapped, old roots erased; peers restore lost roots."""

from pathlib import Path

import pytest

from ledgers.ledger_world import request
from qkd_rigs.epoch_steps import MATERIAL, create, material, propose, rotate, turns, version
from qkd_rigs.seeding_cluster import NODES, SeedingCluster
from qkms.crypto.hybrid_encryption import decrypt_with, encrypt_to
from qkms.crypto.kem import HybridPrivateKey
from qkms.crypto.recovery import handover, root_purpose
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.roots.records import EpochState
from qkms_node.ledger.sessions.records import OfferRecord
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.root_epochs import rewrapper


def files_named(folder: Path, pattern: str) -> list[Path]:
    return list(folder.rglob(pattern))


async def test_versions_follow_a_new_epoch_and_the_old_root_is_erased_everywhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rewrapper, "BATCH_VERSIONS", 2)
    cluster = SeedingCluster(tmp_path)
    await turns(cluster, 4)
    for number in range(5):
        create(cluster, f"key-{number}")
    rotate(cluster)
    await turns(cluster, 3)
    assert cluster.active == 2
    # Another leader continues where the first one stopped.
    await turns(cluster, 1)
    await turns(cluster, 8, leader="node-2")
    assert {version(cluster, f"key-{n}").epoch for n in range(5)} == {2}
    assert {material(cluster, node, f"key-{n}") for node in NODES for n in range(5)} == {MATERIAL}
    assert cluster.root(1).state is EpochState.DESTROYED
    assert cluster.root(1).shares == {}
    assert [site.roots.open_epochs() for site in cluster.sites.values()] == [[2], [2], [2]]
    cluster.restart(*NODES)
    assert [site.roots.open_epochs() for site in cluster.sites.values()] == [[2], [2], [2]]
    with pytest.raises(QkmsError, match="does not hold root epoch 1"):
        cluster.sites["node-1"].roots.kek(cluster.root(1))


async def test_an_epoch_is_kept_until_its_last_session_has_ended(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    await turns(cluster, 4)
    offer = OfferRecord(b"m", b"x", b"n")
    propose(cluster, c.OpenSession(request(), "s", "bob", 1, offer, 0, 3_600_000))
    rotate(cluster)
    await turns(cluster, 8)
    assert (cluster.active, cluster.root(1).state) == (2, EpochState.RETIRED)
    propose(cluster, c.CloseSession(request(), "s"))
    await turns(cluster, 3)
    assert cluster.root(1).state is EpochState.DESTROYED


async def test_a_version_is_never_rewrapped_under_a_lower_grade(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, "prefer_qkd")
    await turns(cluster, 4)
    create(cluster, "payments")
    cluster.fibre.down = {"node-1"}
    rotate(cluster)
    await turns(cluster, 12)
    assert (cluster.active, cluster.root(2).grade) == (2, Grade.PQC)
    assert version(cluster, "payments").epoch == 1, "the epoch with the higher grade is kept for it"
    assert cluster.root(1).state is EpochState.RETIRED
    cluster.fibre.down = set()
    await turns(cluster, 20)
    assert cluster.root(cluster.active).grade is Grade.QKD_PQC
    assert version(cluster, "payments").epoch == cluster.active
    assert {cluster.root(e).state for e in (1, 2)} == {EpochState.DESTROYED}


async def test_a_version_that_cannot_be_unwrapped_is_left_and_reported(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    await turns(cluster, 4)
    create(cluster, "sound")
    propose(
        cluster,
        c.CreateKey(request(), "broken", "AES_256_GCM", 0, 30_000, {}, c.NewVersion(1, 1, bytes(60), b"check")),
    )
    rotate(cluster)
    await turns(cluster, 10)
    assert (version(cluster, "sound").epoch, version(cluster, "broken").epoch) == (2, 1)
    assert cluster.root(1).state is EpochState.RETIRED, "the old epoch is kept for the damaged version"
    assert "broken" in cluster.sites["node-1"].rewrapper.waiting


async def test_an_epoch_is_replaced_when_its_period_ends(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, rotation_period_ms=60_000)
    await turns(cluster, 4)
    assert cluster.active == 1
    await turns(cluster, 20)
    assert cluster.active == 1
    await turns(cluster, 16)
    assert cluster.active == 2
    # The next leader measures from the same activation.
    await turns(cluster, 20, leader="node-3")
    assert cluster.active == 2


@pytest.mark.parametrize("down", [("node-1",), ("node-2", "node-3"), NODES], ids=["leader", "others", "all"])
@pytest.mark.parametrize("mode", ["keyfile", "passphrase", "peers"])
async def test_roots_survive_every_restart_in_every_mode(tmp_path: Path, mode: str, down: tuple[str, ...]) -> None:
    cluster = SeedingCluster(tmp_path, seal_mode=mode)
    await turns(cluster, 4)
    create(cluster, "payments")
    cluster.restart(*down)
    await turns(cluster, 4)
    lost = mode == "peers" and down == NODES
    for node in NODES:
        if lost:
            with pytest.raises(QkmsError, match="does not hold root epoch 1"):
                material(cluster, node, "payments")
        else:
            assert material(cluster, node, "payments") == MATERIAL
    assert cluster.active == 1, "no restart creates a new epoch"


@pytest.mark.parametrize("leader", ["node-1", "node-2"], ids=["not the leader", "the leader itself"])
async def test_peers_send_a_restarted_node_the_root_under_a_new_qkd_key(tmp_path: Path, leader: str) -> None:
    cluster = SeedingCluster(tmp_path, seal_mode="peers")
    await turns(cluster, 4)
    create(cluster, "payments")
    drawn = len(cluster.fibre.keys)
    cluster.restart("node-2")
    with pytest.raises(QkmsError, match="does not hold root epoch 1"):
        material(cluster, "node-2", "payments")
    await turns(cluster, 4, leader=leader)
    assert material(cluster, "node-2", "payments") == MATERIAL
    share = cluster.root(1).shares["node-2"]
    assert share.qkd_key_id == f"q{drawn}", "a new QKD key is used"
    assert files_named(tmp_path, "roots.sealed*") == []


async def test_mode_peers_needs_recovery_after_all_nodes_were_down(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, seal_mode="peers")
    await turns(cluster, 4)
    create(cluster, "payments")
    private = HybridPrivateKey.generate()
    propose(
        cluster,
        c.SetRecovery(request(), "00" * 8, "", 2, 3, private.public.mlkem, private.public.x25519),
    )
    await turns(cluster, 1)
    rotate(cluster)
    await turns(cluster, 8)
    assert cluster.active == 2
    assert cluster.root(2).recovery_set == "00" * 8, "a later epoch is sealed to it without needing the shares"

    cluster.restart(*NODES)
    await turns(cluster, 10)
    assert [site.roots.open_epochs() for site in cluster.sites.values()] == [[], [], []]
    assert cluster.active == 2, "there is no new epoch without the previous root"

    root = decrypt_with(private, cluster.root(2).recovery_sealed, root_purpose("test", "00" * 8, 2))
    site = cluster.sites["node-3"]
    handed = {
        2: encrypt_to(site.roots.envelope_key.public, root, handover("test", "00" * 8, 2, "node-3")),
    }
    wrong = encrypt_to(site.roots.envelope_key.public, bytes(32), handover("test", "00" * 8, 2, "node-3"))
    with pytest.raises(QkmsError, match="no root was imported"):
        await site.recovery.recover("operator", "00" * 8, {2: wrong})
    assert site.roots.open_epochs() == []
    assert await site.recovery.recover("operator", "00" * 8, handed) == [2]
    await turns(cluster, 4)
    assert {material(cluster, node, "payments") for node in NODES} == {MATERIAL}


async def test_an_epoch_is_not_activated_before_it_is_sealed_to_the_recovery_key(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    await turns(cluster, 4)
    private = HybridPrivateKey.generate()
    propose(cluster, c.SetRecovery(request(), "00" * 8, "", 2, 3, private.public.mlkem, private.public.x25519))
    rotate(cluster)
    site = cluster.sites["node-1"]
    await site.seeder.step()
    for other in cluster.sites.values():
        await other.voter.catch_up()
    proposer = Proposer(cluster.replica, 1.0)
    assert (await proposer.submit(c.ActivateRoot(2))).code == "NOT_RECOVERABLE"
    await turns(cluster, 2)
    assert cluster.active == 2
