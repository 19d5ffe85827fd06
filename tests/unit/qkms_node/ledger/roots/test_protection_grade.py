"""Which roots an imported version may move to, and which protection it then has."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import NODES, LedgerWorld, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_5
from qkms_node.ledger.roots.protection_grade import find_protection_grade

PQC = Grade.PQC
QKD = Grade.QKD_PQC


def upgrade(world):
    world.state.cluster_versions[RELEASE_0_5] = world.time_ms


def add_root(world, grade):
    """As before there were sites, whose rules ask for more."""
    versions = dict(world.state.cluster_versions)
    world.state.cluster_versions.clear()
    world.root(world.state.active_epoch + 1, grade)
    world.state.cluster_versions.update(versions)


def import_key(world):
    asked = request()
    key = c.CreateKey(asked, "db", "AES_256_GCM", 0, 30_000, {}, None)
    version = c.ImportedVersion(1, b"wrapped", b"check")
    assert world.do(c.ImportKey(asked, key, world.state.active_epoch, (version,), NODES)).changed


def rotate(world, grade):
    add_root(world, grade)
    item = c.Rewrapped("db", 1, world.state.versions["db", 1].epoch, b"again")
    world.do(c.RewrapVersions(world.state.active_epoch, (item,)))


@pytest.mark.parametrize(
    ("before_import", "before_upgrade", "later", "epoch", "protection"),
    [
        ([PQC, QKD], [], [PQC], 2, QKD),
        ([PQC, QKD], [QKD], [PQC, QKD], 5, QKD),
        ([QKD], [PQC, QKD], [], 3, PQC),
        ([QKD], [PQC], [QKD, PQC], 3, PQC),
        ([PQC], [], [QKD], 2, PQC),
    ],
)
def test_protection_is_that_of_the_weakest_root(before_import, before_upgrade, later, epoch, protection):
    world = LedgerWorld()
    for grade in before_import:
        add_root(world, grade)
    import_key(world)
    for grade in before_upgrade:
        rotate(world, grade)
    upgrade(world)
    for grade in later:
        rotate(world, grade)
    version = world.state.versions["db", 1]
    assert (version.epoch, find_protection_grade(world.state.roots, version)) == (epoch, protection)


@pytest.mark.parametrize(("grade", "code"), [(QKD, ""), (PQC, "GRADE_TOO_LOW")])
def test_a_backup_gives_no_import_to_a_weaker_root(grade, code):
    saved, world = LedgerWorld(), LedgerWorld()
    for each, root in ((saved, QKD), (world, grade)):
        add_root(each, root)
        upgrade(each)
    import_key(saved)
    version = replace(saved.state.versions["db", 1], wrapped=b"again")
    assert world.do(c.RecoverVersions(request(), saved.state.keys["db"], 1, (version,))).code == code
