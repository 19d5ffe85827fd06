"""A partner's QKD key becomes at most one version, and a shared key gets no other."""

import pytest

from ledger_models.partners import KEY, TicketsInAnyOrder, begin, offer
from ledgers.audit_replay import catch_up, save, texts
from ledgers.ledger_machine import run
from ledgers.ledger_world import HOUR_MS, NODES, new, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.history.rules import find_highest_importable
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, required_version
from qkms_node.ledger.state import Refusal


def share(world, qkd_key_id="k1"):
    number = world.do(offer(world, qkd_key_id)).version.version
    world.witness(number, *NODES, key_id=KEY)
    world.validate(number, KEY)
    assert world.activate(number, world.state.keys[KEY].primary, KEY).changed


@pytest.mark.parametrize(("root", "grade"), [(Grade.QKD_PQC, Grade.QKD), (Grade.PQC, Grade.IMPORTED)])
def test_the_grade_claims_no_more_than_link_and_root_give(root, grade):
    world = begin(root)
    command = offer(world, "k1", relayed=True, qber=0.03)
    version = world.do(command).version
    assert (version.grade, version.staging.protection_grade) == (grade, root)
    assert (version.relayed, version.qber, required_version(command)) == (True, 0.03, RELEASE_0_5)


def test_the_version_stays_under_its_qkd_root():
    world = begin()
    share(world)
    world.root(2, Grade.PQC, fallback="the link is down")
    assert not world.do(c.RewrapVersions(2, (c.Rewrapped(KEY, 1, 1, b"weaker"),))).changed


@pytest.mark.parametrize(
    ("settings", "code"),
    [
        ({"required_grade": int(Grade.QKD_PQC)}, "GRADE_TOO_LOW"),
        ({"refuse_relays": True}, "RELAYS_REFUSED"),
        ({"max_qber": 0.02}, "QBER_TOO_HIGH"),
        ({"algorithm": "AES_128_GCM"}, "ALGORITHM_UNSUITABLE"),
        ({"rotation_period_ms": HOUR_MS}, "ILLEGAL_TRANSITION"),
        ({"transit": TransitRecord()}, "ILLEGAL_TRANSITION"),
        ({"prefer_qkd": True}, "ILLEGAL_TRANSITION"),
        ({"required_grade": int(Grade.QKD)}, ""),
    ],
)
def test_the_settings_of_the_key_apply(settings, code):
    world = begin(**settings)
    assert world.do(offer(world, "k1", relayed=True, qber=0.03)).code == code


def test_a_shared_key_that_cannot_encrypt_advises_a_shared_version():
    world = begin()
    share(world)
    world.do(c.DeactivateVersion(request(), KEY, 1))
    with pytest.raises(Refusal, match=f"keys stage {KEY} --partner"):
        version_for(world.state, KEY, None, Use.PROTECT)
    world.do(offer(world, "k2"))
    with pytest.raises(Refusal, match="activate version 2"):
        version_for(world.state, KEY, None, Use.PROTECT)


def test_a_shared_key_gets_no_version_that_the_partner_lacks():
    world = begin()
    share(world)
    creation = c.CreateKey(request(), KEY, "AES_256_GCM", 0, 0, {}, None)
    imported = c.ImportedVersion(2, b"w", b"c")
    for command in (
        c.RotateKey(request(), KEY, 1, new(2)),
        c.StageVersion(request(), KEY, new(2), NODES),
        c.OpenImport(request(), KEY, "i", 2, b"public", 1, b"sealed", HOUR_MS),
        c.ImportKey(request(), creation, 1, (imported,), NODES, c.WhenPresent.APPEND, True),
        c.ImportKey(request(), creation, 1, (imported,), NODES, c.WhenPresent.REPLACE),
        c.UpdateKey(request(), KEY, c.KeyChanges(rotation_period_ms=HOUR_MS)),
        c.UpdateKey(request(), KEY, c.KeyChanges(prefer_qkd=True)),
        offer(world, "k2", partner="another"),
    ):
        assert "is shared with the partner bank" in world.do(command).message, command

    world.do(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, world.time_ms, ((KEY, 1),)))
    world.do(c.AdvanceTime(), HOUR_MS)
    assert not world.state.rotation_due


def test_aborting_the_first_shared_version_frees_the_key():
    world = begin()
    world.rotate(0, key_id=KEY)
    world.do(offer(world, "k1"))
    world.do(c.AbortVersion(request(), KEY, 2, "the wrong key"))
    assert world.rotate(1, key_id=KEY).changed


@pytest.mark.parametrize("before", ["no version", "local version", "shared version"])
def test_no_local_version_stands_in_for_a_shared_one_that_a_restore_loses(before):
    world = begin()
    if before == "local version":
        world.rotate(0, key_id=KEY)
    elif before == "shared version":
        share(world, "k0")
    backup = save(world)
    share(world)
    lost = world.state.keys[KEY].primary
    world.state, findings = catch_up(backup, world)

    assert list(texts(findings.lost)) == [f"keys/{KEY}/versions/{lost}"]
    assert f"qkms keys stage {KEY} --partner bank" in texts(findings.unapplied)[f"keys/{KEY}"]
    assert "is shared with the partner bank" in world.rotate(world.state.keys[KEY].primary, key_id=KEY).message
    assert not findings.rotations
    if before == "shared version":
        assert version_for(world.state, KEY, 1, Use.PROTECT)
    else:
        with pytest.raises(Refusal):
            version_for(world.state, KEY, 1, Use.PROTECT)
    share(world, "k2")


def test_if_both_sides_drew_both_must_abort():
    world = begin()
    world.do(offer(world, "ours"))
    assert "abort version 1 here too" in world.do(offer(world, "theirs", 1)).message


@pytest.mark.parametrize("required", [Grade.PQC, Grade.QKD_PQC])
def test_no_root_helps_a_key_that_requires_pqc(required):
    world = begin(required_grade=int(required))
    assert "use another key" in world.do(offer(world, "k1")).message


def test_the_qkd_key_of_a_root_is_refused():
    world = begin()
    assert "belongs to a root" in world.do(offer(world, "Q1")).message
    world.state.qkd_key_epochs["UPPER"] = 1
    assert "belongs to a root" in world.do(offer(world, "UPPER")).message


def test_a_ticket_cannot_use_up_the_numbers_of_later_histories():
    world = begin()
    limit = find_highest_importable(world.state)
    assert "above the limit" in world.do(offer(world, "k1", limit + 1), 0).message
    assert world.do(offer(world, "k1", limit), 0).changed


def test_another_partners_qkd_key_does_not_count_as_already_staged():
    world = begin()
    share(world)
    assert world.do(offer(world, "k1", partner="another")).code == "TICKET_REJECTED"


def test_a_key_that_refuses_relays_takes_a_version_from_a_direct_link():
    world = begin(refuse_relays=True)
    assert world.do(offer(world, "k1")).changed


def test_a_disabled_key_takes_no_version():
    world = begin()
    world.do(c.DisableKey(request(), KEY))
    assert world.do(offer(world, "k1")).code == "KEY_DISABLED"


def test_a_key_that_requires_qkd_takes_no_version_under_a_root_without_it():
    world = begin(required_grade=int(Grade.QKD))
    world.root(2, Grade.PQC, fallback="the link is down")
    assert world.do(offer(world, "k1")).code == "GRADE_TOO_LOW"


@pytest.mark.parametrize("examples", [3, pytest.param(15, marks=pytest.mark.slow)])
def test_tickets_in_any_order(examples):
    run(TicketsInAnyOrder, examples)
