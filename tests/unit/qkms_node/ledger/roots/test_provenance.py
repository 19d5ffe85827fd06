"""An epoch keeps the relays of its QKD keys, and keys that refuse relays avoid it."""

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import NODES, LedgerWorld, new, request, seeded, share
from ledgers.rewrapping import KEY, rewrap, version
from qkms_node.ledger import commands as c
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots.provenance import MAX_NAME, MAX_RELAYS, Provenance, provenance_of, would_worsen
from qkms_node.ledger.roots.records import EpochState


def create(world: LedgerWorld, *, refuses: bool = True, versions: int = 1) -> c.Outcome:
    """Creates a key with version 1, or without a version."""
    drawn = new(1, world.state.active_epoch) if versions else None
    command = c.CreateKey(request(), KEY, "AES_256_GCM", 0, 30_000, {}, drawn)
    return world.do(replace(command, refuse_relays=refuses))


def let_refuse(world: LedgerWorld, refuses: bool = True) -> c.Outcome:
    return world.do(c.UpdateKey(request(), KEY, c.KeyChanges(refuse_relays=refuses)))


def share_anew(world: LedgerWorld, epoch: int, *relays: str, qkd_key_id: str = "") -> c.Outcome:
    """Replaces the envelope of a node that lost its root; the new one uses a QKD key with these relays."""
    world.do(c.RejectEnvelope(epoch, "node-3", world.state.roots[epoch].shares["node-3"].sealed, "lost"))
    key_id = qkd_key_id or f"again-{world.time_ms}"
    return world.do(c.ReplaceEnvelope(epoch, share("node-3", b"again", key_id, relays)))


def held(world: LedgerWorld, epoch: int) -> bool:
    state = world.state
    importing = frozenset(key_id for key_id, w in state.wrappings.items() if w.epoch == epoch)
    now, then = Provenance(False, 0.0), Provenance(True, 0.0)
    return would_worsen(epoch, now, then, state.keys.capture(), state.versions.capture(), importing)


def told(world: LedgerWorld) -> list[tuple[str, int]]:
    return [(e.name, e.state) for e in world.state.events if e.type is EventType.ROOT_RELAYED]


def test_an_epoch_keeps_the_relays_of_all_its_envelopes() -> None:
    world = seeded()
    assert not told(world)
    assert world.stage(2, relays=("kme-7",)).changed
    assert not told(world), "a staged epoch does not protect anything yet"
    world.confirm(2, *NODES[:2])
    world.do(c.ActivateRoot(2))
    assert share_anew(world, 2, "kme-7").changed
    assert told(world) == [("rootEpochs/2", EpochState.ACTIVE)]
    assert share_anew(world, 2, "kme-5", "kme-7").changed
    assert share_anew(world, 2).changed, "an envelope over a direct link does not remove relays"
    assert world.state.roots[2].relays == ("kme-5", "kme-7")
    assert share_anew(world, 1, "kme-9").changed
    assert told(world)[1:] == [("rootEpochs/2", EpochState.ACTIVE), ("rootEpochs/1", EpochState.RETIRED)]
    assert sum(b"root_relayed" in line for line in world.state.audit) == 3
    world.root(3)
    assert world.state.roots[3].relays == (), "a new epoch has new envelopes"


@pytest.mark.parametrize(
    "relays",
    [("",), ("k" * (MAX_NAME + 1),), ("kme\x1b[2J",), ("kme-8", "kme-7"), ("kme-7", "kme-7")],
    ids=["empty", "long", "unprintable", "unsorted", "twice"],
)
def test_malformed_relays_are_refused(relays: tuple[str, ...]) -> None:
    world = seeded()
    assert world.stage(2, relays=relays).code == "RELAYS_MALFORMED"
    assert share_anew(world, 1, *relays, qkd_key_id="again").code == "RELAYS_MALFORMED"
    assert share_anew(world, 1, "k" * MAX_NAME, qkd_key_id="again").changed, "the QKD key was not marked as used"


def test_relays_require_a_qkd_key_and_are_limited_per_epoch() -> None:
    world = seeded()
    assert world.stage(2, grade=world.state.roots[1].grade, relays=()).changed
    world.do(c.AbortRoot(2, "why"))
    root = c.StageRoot(3, 1, 1, "node-1", b"c", (), NODES, {"node-2": share("node-2", relays=("kme-7",))})
    assert world.do(root).code == "RELAYS_MALFORMED"
    many = tuple(f"kme-{n:04}" for n in range(MAX_RELAYS))
    assert share_anew(world, 1, *many).changed
    assert share_anew(world, 1, "one-more").code == "RELAYS_MALFORMED"


def test_a_key_that_refuses_relays_gets_no_version_under_a_relayed_epoch() -> None:
    world = seeded()
    world.root(2, relays=("kme-7", "kme-8"))
    refused = create(world)
    assert (refused.code, refused.metadata) == ("RELAYS_REFUSED", {"epoch": "2", "relays": "kme-7,kme-8"})
    assert "root epoch 2 have passed kme-7, kme-8" in refused.message
    assert create(world, versions=0).changed, "a key without a version has nothing to protect"
    opening = c.OpenImport(request(), KEY, "i", 2, b"public", 2, b"sealed", 1_000_000)
    assert world.stage_version(KEY).code == "RELAYS_REFUSED"
    assert world.do(opening).code == "RELAYS_REFUSED"
    world.root(3)
    assert world.do(c.RotateKey(request(), KEY, 0, new(1, 3))).changed
    world.root(4, relays=("kme-7",))
    assert world.rotate(1).code == "RELAYS_REFUSED"
    assert let_refuse(world).note == "already so"
    assert let_refuse(world, refuses=False).changed
    assert world.rotate(1).changed
    assert (version(world).relayed, version(world, 2).relayed) == (False, True)


def test_an_import_through_a_relayed_epoch_is_refused() -> None:
    world = seeded()
    world.root(2, relays=("kme-7",))
    create(world, refuses=False, versions=0)
    opening = c.OpenImport(request(), KEY, "i", 2, b"public", 2, b"sealed", 1_000_000)
    assert world.do(opening).changed
    world.root(3)
    assert let_refuse(world).changed, "it has no version yet"
    bring_in = c.ImportVersion(request(), KEY, "i", new(1, 3), NODES)
    assert world.do(bring_in).code == "RELAYS_REFUSED"
    assert let_refuse(world, refuses=False).changed
    assert world.do(replace(bring_in, request=request())).changed
    assert version(world).relayed, "its epoch has no relays, but the epoch of its import key has"


def test_a_version_is_not_moved_to_a_relayed_epoch() -> None:
    world = seeded()
    create(world)
    world.root(2, relays=("kme-7",))
    assert not rewrap(world)
    assert world.do(c.DestroyRoot(1)).code == "EPOCH_IN_USE"
    world.root(3)
    assert rewrap(world)
    assert (version(world).epoch, version(world).relayed) == (3, False)
    assert world.do(c.DestroyRoot(1)).changed


@pytest.mark.parametrize("how", ["made there", "moved there", "was there when a share was given"])
def test_a_version_stays_marked_as_relayed(how: str) -> None:
    world = seeded()
    if how == "made there":
        world.root(2, relays=("kme-7",))
    create(world, refuses=False)
    if how == "moved there":
        world.root(2, relays=("kme-7",))
        assert rewrap(world)
    if how == "was there when a share was given":
        assert share_anew(world, 1, "kme-7").changed
        assert not version(world).relayed
    assert provenance_of(world.state, version(world)).relayed
    assert let_refuse(world).code == "RELAYS_REFUSED"
    world.root(world.state.last_epoch + 1)
    assert rewrap(world)
    assert version(world).relayed
    refused = let_refuse(world)
    assert (refused.code, refused.metadata["version"]) == ("RELAYS_REFUSED", "1")
    world.rotate(1)
    assert let_refuse(world).changed, "a new version is sufficient"


def test_refuse_relays_cannot_be_set_while_the_active_epoch_has_relays() -> None:
    """A rewrap batch may follow the update in the log: it is not applied, but it has been written."""
    world = seeded()
    create(world, refuses=False)
    world.root(2, relays=("kme-7",))
    assert not provenance_of(world.state, version(world)).relayed
    assert let_refuse(world).code == "RELAYS_REFUSED"
    world.root(3)
    assert let_refuse(world).changed


def test_refuse_relays_can_be_set_without_any_epoch() -> None:
    world = LedgerWorld()
    assert create(world, refuses=False, versions=0).changed
    assert let_refuse(world).changed


def test_relays_added_after_staging_block_validation_and_activation() -> None:
    for validated in (False, True):
        world = seeded()
        create(world)
        world.stage_version(KEY)
        world.witness(2, *NODES)
        if validated:
            assert world.validate(2).changed
        assert share_anew(world, 1, "kme-7").changed
        if not validated:
            assert world.validate(2).code == "RELAYS_REFUSED"
        else:
            assert world.activate(2, 1, later_ms=30_000).code == "RELAYS_REFUSED"
        assert world.state.keys[KEY].primary == 1


def test_versions_and_import_keys_keep_an_epoch_free_of_relays() -> None:
    world = seeded()
    create(world, refuses=False)
    assert not held(world, 1)
    assert let_refuse(world).changed
    assert held(world, 1)
    assert not held(world, 2)
    world.root(2)
    assert rewrap(world)
    assert not held(world, 1)
    world.do(c.OpenImport(request(), KEY, "i", 2, b"public", 2, b"sealed", 1_000_000))
    world.root(3)
    assert rewrap(world)
    assert held(world, 2), "an import key is not moved"
    assert held(world, 3)
