"""An epoch keeps the highest QBER of its QKD keys' links, and keys with a lower limit avoid it."""

from math import nan

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import NODES, LedgerWorld, new, request, seeded, share
from ledgers.rewrapping import KEY, rewrap, version
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots.provenance import (
    Provenance,
    names_demanding_more,
    provenance_of,
    provenance_of_root,
    would_worsen,
)
from qkms_node.ledger.roots.records import QBER_UNREPORTED, EpochState

LIMIT = 0.03


def create(world: LedgerWorld, max_qber: float = LIMIT, *, key_id: str = KEY, versions: int = 1) -> c.Outcome:
    """Creates a key with version 1, or without a version."""
    drawn = new(1, world.state.active_epoch) if versions else None
    command = c.CreateKey(request(), key_id, "AES_256_GCM", 0, 30_000, {}, drawn)
    return world.do(replace(command, max_qber=max_qber))


def allow(world: LedgerWorld, max_qber: float) -> c.Outcome:
    return world.do(c.UpdateKey(request(), KEY, c.KeyChanges(max_qber=max_qber)))


def share_anew(world: LedgerWorld, epoch: int, qber: float) -> c.Outcome:
    """Replaces the envelope of a node that lost its root; the new QKD key comes from a link with this QBER."""
    world.do(c.RejectEnvelope(epoch, "node-3", world.state.roots[epoch].shares["node-3"].sealed, "lost"))
    return world.do(c.ReplaceEnvelope(epoch, share("node-3", b"again", f"again-{world.time_ms}", qber=qber)))


def seen(world: LedgerWorld, number: int = 1) -> float:
    return provenance_of(world.state, version(world, number)).qber


def told(world: LedgerWorld) -> list[tuple[str, int]]:
    return [(e.name, e.state) for e in world.state.events if e.type is EventType.ROOT_QBER_RAISED]


def test_an_epoch_keeps_the_highest_qber_of_all_its_envelopes() -> None:
    world = seeded()
    world.root(2, qber=0.02)
    assert world.state.roots[2].qber == 0.02
    assert share_anew(world, 2, 0.01).changed
    assert (world.state.roots[2].qber, told(world)) == (0.02, [])
    assert share_anew(world, 2, 0.05).changed
    assert (world.state.roots[2].qber, told(world)) == (0.05, [("rootEpochs/2", EpochState.ACTIVE)])
    assert share_anew(world, 1, QBER_UNREPORTED).changed
    assert told(world)[1:] == [("rootEpochs/1", EpochState.RETIRED)]
    assert sum(b"root_qber_raised" in line for line in world.state.audit) == 2
    world.root(3, qber=0.01)
    assert world.state.roots[3].qber == 0.01, "a new epoch has new envelopes"
    world.root(4, grade=Grade.PQC)
    assert world.state.roots[4].qber == 0


@pytest.mark.parametrize("qber", [nan, -0.01, 1.01])
def test_an_invalid_qber_is_refused(qber: float) -> None:
    world = seeded()
    assert world.stage(2, qber=qber).code == "QBER_MALFORMED"
    assert share_anew(world, 1, qber).code == "QBER_MALFORMED"
    assert world.state.roots[1].qber == 0


def test_a_qber_requires_a_qkd_key() -> None:
    world = seeded()
    shares = {"node-2": share("node-2", qber=0.01)}
    assert world.do(c.StageRoot(2, 1, Grade.PQC, "node-1", b"c", (), NODES, shares)).code == "QBER_MALFORMED"


@pytest.mark.parametrize(("qber", "said"), [(0.0301, "was 3.01%"), (QBER_UNREPORTED, "was not reported by a KME")])
def test_a_key_gets_no_version_under_an_epoch_over_its_qber_limit(qber: float, said: str) -> None:
    world = seeded()
    world.root(2, qber=qber)
    refused = create(world)
    assert refused.code == "QBER_TOO_HIGH"
    assert refused.metadata == {
        "epoch": "2",
        "qber": "" if qber == QBER_UNREPORTED else str(qber),
        "max_qber": str(LIMIT),
    }
    assert f"keys/{KEY} allows a QBER of 3.00% at most" in refused.message
    assert said in refused.message
    assert create(world, versions=0).changed, "a key without a version has nothing to protect"
    opening = c.OpenImport(request(), KEY, "i", 2, b"public", 2, b"sealed", 1_000_000)
    assert world.stage_version(KEY).code == "QBER_TOO_HIGH"
    assert world.do(opening).code == "QBER_TOO_HIGH"
    world.root(3, qber=LIMIT)
    assert world.do(c.RotateKey(request(), KEY, 0, new(1, 3))).changed, "a QBER equal to the limit is allowed"
    world.root(4, qber=qber)
    assert world.rotate(1).code == "QBER_TOO_HIGH"
    assert allow(world, 0.0).changed
    assert world.rotate(1).changed
    assert (version(world).qber, version(world, 2).qber) == (LIMIT, qber)


def test_a_qber_limit_allows_roots_without_qkd_keys() -> None:
    world = seeded()
    world.root(2, grade=Grade.PQC)
    assert create(world).changed


def test_an_import_through_an_epoch_over_the_limit_is_refused() -> None:
    world = seeded()
    world.root(2, qber=0.05)
    create(world, 0.0, versions=0)
    opening = c.OpenImport(request(), KEY, "i", 2, b"public", 2, b"sealed", 1_000_000)
    assert world.do(opening).changed
    world.root(3, qber=0.01)
    assert allow(world, LIMIT).changed, "it has no version yet"
    bring_in = c.ImportVersion(request(), KEY, "i", new(1, 3), NODES)
    assert world.do(bring_in).code == "QBER_TOO_HIGH"
    assert allow(world, 0.06).changed
    assert world.do(replace(bring_in, request=request())).changed
    assert version(world).qber == 0.05, "its epoch has a lower QBER, but counts the epoch of its import key"


def test_a_version_is_not_moved_to_an_epoch_over_the_limit() -> None:
    world = seeded()
    create(world)
    world.root(2, qber=0.031)
    assert not rewrap(world)
    assert world.do(c.DestroyRoot(1)).code == "EPOCH_IN_USE"
    world.root(3, qber=0.02)
    assert rewrap(world)
    assert (version(world).epoch, seen(world)) == (3, 0.02)
    world.root(4, qber=0.01)
    assert rewrap(world)
    assert (version(world).epoch, seen(world)) == (4, 0.02), "the highest QBER is kept"


def test_a_qber_limit_cannot_be_lower_than_the_primary_version_and_the_root() -> None:
    world = seeded()
    world.root(2, qber=0.04)
    create(world, 0.05)
    world.root(3, qber=0.01)
    refused = allow(world, 0.03)
    assert (refused.code, refused.metadata["version"]) == ("QBER_TOO_HIGH", "1")
    assert allow(world, 0.04).changed
    assert allow(world, 0.05).changed, "a higher limit is always allowed"
    world.rotate(1)
    assert allow(world, 0.03).changed
    world.root(4, qber=0.02)
    refused = allow(world, 0.015)
    assert (refused.code, refused.metadata["epoch"]) == ("QBER_TOO_HIGH", "4")
    assert allow(world, 0.0).changed, "removing the limit is always allowed"


def test_a_qber_that_rises_after_staging_blocks_validation_and_activation() -> None:
    for validated in (False, True):
        world = seeded()
        create(world)
        world.stage_version(KEY)
        world.witness(2, *NODES)
        if validated:
            assert world.validate(2).changed
        assert share_anew(world, 1, 0.05).changed
        if not validated:
            assert world.validate(2).code == "QBER_TOO_HIGH"
        else:
            assert world.activate(2, 1, later_ms=30_000).code == "QBER_TOO_HIGH"
        assert world.state.keys[KEY].primary == 1


def test_a_higher_qber_is_detected_as_worse_for_keys_with_a_limit() -> None:
    world = seeded()

    def loses(now: float, then: float, epoch: int = 1) -> bool:
        captured = world.state.keys.capture(), world.state.versions.capture()
        return would_worsen(epoch, Provenance(False, now), Provenance(False, then), *captured, frozenset())

    create(world)
    create(world, 0.05, key_id="second")
    assert loses(0.0, 0.04)
    assert not loses(0.0, LIMIT)
    assert not loses(0.04, 0.045), "the first key's limit is exceeded already, the second one's is still met"
    assert loses(0.04, QBER_UNREPORTED)
    assert not loses(0.0, QBER_UNREPORTED, epoch=2), "no version is under that epoch"
    world.root(2, qber=0.04)
    demanding = names_demanding_more(world.state.keys.capture(), provenance_of_root(world.state.roots[2]))
    assert demanding == {KEY}
