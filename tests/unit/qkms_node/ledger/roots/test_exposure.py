"""What the ledger calls exposed, against a model of an attacker who breaks public keys."""

import pytest

from ledger_models.exposures import ExposuresInAnyOrder, protected, setting
from ledgers.ledger_machine import MANY, run
from ledgers.ledger_world import NODES, LedgerWorld, request, seeded
from ledgers.sites_world import declare, found, link, stage
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_4
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.sites.records import RootPolicy
from qkms_node.ledger.store.snapshot import snapshot


@pytest.mark.parametrize(
    "examples", [pytest.param(8, marks=pytest.mark.slow), pytest.param(MANY, marks=pytest.mark.soak)]
)
def test_exposures_in_any_order(examples: int) -> None:
    refusable = {c.SetRecovery, c.RemoveRecovery, c.DestroyRoot}
    run(ExposuresInAnyOrder, examples, only_ever=ExposuresInAnyOrder.COMMANDS - refusable)


@pytest.mark.parametrize(
    ("earlier", "exposed"),
    [(c.AdvanceTime(), 0), (setting("old"), 1), (c.ReportBackup(request(), "node-1", "", 0, 1, b"hash"), 1)],
)
def test_roots_from_before_the_upgrade_are_used_and_maybe_exposed(earlier: c.AnyCommand, exposed: int) -> None:
    world = seeded()
    world.do(c.RaiseVersion(RELEASE_0_3))
    world.do(earlier)
    assert not world.state.exposures, "older nodes cannot read the record"
    world.do(c.RaiseVersion(RELEASE_0_4))
    assert (exposure.find_exposed_epoch(world.state), exposure.get_exposure(world.state).used_epoch) == (
        exposed,
        1,
    )


@pytest.mark.parametrize(("version", "exposed"), [(RELEASE_0_3, 1), (RELEASE_0_4, 0)])
def test_a_restore_counts_the_roots_of_an_older_backup_as_exposed(version: int, exposed: int) -> None:
    source = found(*NODES, version=version)
    world = protected()
    source.root(1)
    world.do(c.RestorePart("r", 0, tuple(snapshot(source.state)), {1: b"own"}))
    assert world.do(c.FinishRestore(request(), "r", 1, "node-1", NODES, True, world.time_ms)).changed
    assert (exposure.find_exposed_epoch(world.state), exposure.get_exposure(world.state).used_epoch) == (
        exposed,
        1,
    )


def test_a_secret_under_another_root_with_the_same_number_is_refused() -> None:
    world = protected()
    other = c.SetRecovery(request(), "s2", "s1", 2, 3, b"m", b"x", c.WrappedSecret(1, b"before a restore", b""))
    assert world.do(other).code == "EPOCH_CONFLICT"


def protected_sites() -> LedgerWorld:
    """Like `protected`, with a1 and a2 in the site a, and b1 in b."""
    world = found("a1", "a2", "b1", version=RELEASE_0_4)
    world.do(declare(world, {"a": "a1 a2", "b": "b1"}, links=(link("a", "b"),)))
    world.do(stage(world, "a1", "b1"))
    world.do(c.RecordDirectHop(1, "a1", "a2"))
    world.confirm(1, "a1", "a2", "b1")
    world.do(c.ActivateRoot(1))
    assert world.do(setting("s1", epoch=1)).changed
    return world


@pytest.mark.parametrize(
    "make",
    [
        lambda _: c.RemoveMember(request(), "a2"),
        lambda world: c.StartHistory(request(), "a1", HistoryCause.CONTINUED_ALONE, world.time_ms),
        lambda world: declare(world, {"a": "a1", "b": "a2 b1"}, links=(link("a", "b"),)),
    ],
    ids=["removal", "loss", "split"],
)
def test_a_secret_that_may_have_left_the_cluster_is_used(make) -> None:
    world = protected_sites()
    assert not exposure.has_used_secret(world.state)
    assert world.do(make(world)).changed
    assert exposure.has_used_secret(world.state)


def test_the_secret_keeps_the_last_root_with_qkd_unless_the_policy_is_pqc_only() -> None:
    world = protected_sites()
    world.do(c.StageRoot(2, 1, Grade.PQC, "a1", b"commitment-2", (), ("a1", "a2", "b1"), {}))
    world.confirm(2, "a1", "b1")
    world.do(c.WrapToRecovery(2, "s1", b"sealed"))
    assert world.do(c.ActivateRoot(2)).changed
    assert world.do(c.DestroyRoot(1)).code == "EPOCH_IN_USE"
    world.do(declare(world, {"a": "a1 a2", "b": "b1"}, root_policy=RootPolicy.PQC_ONLY))
    assert world.do(c.DestroyRoot(1)).changed
    assert (present_set(world.state), exposure.get_secret(world.state)) == ("s1", None)
