"""A restore to an earlier time keeps what later took access away, from the audit log and from the last state."""

import pytest
from msgspec.structs import replace

from ledger_models.kmip_objects import build_record, creation
from ledgers.audit_replay import begin, go_back, save
from ledgers.ledger_world import LedgerWorld, new, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.keys.records import TransitRecord, VersionState
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.keys.widening import list_widened
from qkms_node.ledger.kmip.records import Restrictions, Usage, UsageLimits
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.state import Refusal
from qkms_node.service.restore.later import may_restrict

sources = pytest.mark.parametrize("lines", [None, ()], ids=["audit log", "last state"])
LOOSE = {"allow_leases": True, "allow_compromised_decrypt": True, "max_qber": 0.1}
ACTIVE = Restrictions(activate_s=1)


def do(world, command):
    outcome = world.do(command)
    assert outcome.changed, outcome


def update(world, **changes):
    do(world, c.UpdateKey(request(), "payments", c.KeyChanges(**changes)))


def change_object(world, names=(), **restrictions):
    record = build_record(list(names), restrictions=replace(ACTIVE, **restrictions))
    do(world, c.ChangeObject(request(), "kmip-a", record, 0, world.state.revision))


def list_kept(draft):
    return [each.record.n for each in draft.later if each.is_kept]


@pytest.fixture
def world():
    world = begin(SUPPORTED)
    world.create()
    update(world, **LOOSE)
    do(world, replace(creation("kmip-a", build_record([], restrictions=ACTIVE), 0), exportable=True))
    return world


@sources
@pytest.mark.parametrize(
    "changes",
    [
        {"allow_leases": False},
        {"allow_compromised_decrypt": False},
        {"deletion_protection": True},
        {"refuse_relays": True},
        {"max_qber": 0.05},
        {"max_staleness_ms": 1_000},
        {"required_context": ("tenant",)},
        {"required_grade": Grade.QKD},
    ],
    ids=str,
)
def test_a_stricter_setting_stays_unless_its_record_is_skipped(world, changes, lines):
    backup = save(world)
    update(world, **changes)
    draft = go_back(backup, world, lines=lines)
    assert list_widened(world.state.keys["payments"], backup.keys["payments"]) == list(changes)
    assert list_widened(world.state.keys["payments"], draft.state.keys["payments"]) == []
    assert draft.state.versions["payments", 1].state is VersionState.ACTIVE
    [number] = list_kept(draft)
    skipping = go_back(backup, world, lines=lines, skipped=[number])
    assert skipping.state.keys["payments"] == backup.keys["payments"]
    assert len(skipping.later) == 1


@sources
def test_only_the_stricter_half_of_an_update_stays(world, lines):
    backup = save(world)
    update(world, allow_leases=False, max_staleness_ms=3_600_000, max_qber=0.0)
    key = go_back(backup, world, lines=lines).state.keys["payments"]
    assert not key.allow_leases
    assert (key.max_staleness_ms, key.max_qber) == (30_000, 0.1)


@sources
def test_an_intruder_does_not_stay_the_creator(world, lines):
    backup = save(world)
    update(world, creator="intruder")
    draft = go_back(backup, world, lines=lines)
    assert draft.state.keys["payments"].creator == "alice"
    assert [may_restrict(each) for each in draft.later] == [True]


@sources
def test_a_version_below_a_later_minimum_stays_out_and_its_key_is_rotated(world, lines):
    backup = save(world)
    world.rotate(1)
    update(world, min_decrypt=2)
    draft = go_back(backup, world, lines=lines)
    with pytest.raises(Refusal, match="is below 2"):
        version_for(draft.state, "payments", 1, Use.PROCESS)
    assert draft.findings.rotations == {"payments": 1}


@sources
def test_a_primary_version_below_a_later_grade_stops_encrypting(lines):
    world = LedgerWorld()
    world.root(1, Grade.PQC)
    world.create()
    backup = save(world)
    world.root(2)
    do(world, c.RaiseVersion(8))
    world.rotate(1)
    update(world, required_grade=Grade.QKD)
    draft = go_back(backup, world, lines=lines)
    assert draft.state.versions["payments", 1].state is VersionState.DEACTIVATED
    assert draft.findings.rotations == {"payments": 1}


@sources
@pytest.mark.parametrize(
    "restrictions",
    [
        {"revoke_s": 900},
        {"deactivate_s": 900},
        {"protect_stop_s": 900},
        {"usage": Usage.DECRYPT.value},
        {"sensitive": True},
        {"extractable": False},
        {"limits": UsageLimits(10, 3, 2)},
    ],
    ids=str,
)
def test_a_restriction_of_a_kmip_object_stays_unless_its_record_is_skipped(world, restrictions, lines):
    backup = save(world)
    change_object(world, **restrictions)
    change_object(world, ["renamed"], **restrictions)
    draft = go_back(backup, world, lines=lines)
    key = draft.state.keys["kmip-a"]
    assert key.kmip.restrictions == replace(ACTIVE, **restrictions)
    assert key.exportable == world.state.keys["kmip-a"].exportable
    assert key.kmip.names == ()
    skipping = go_back(backup, world, lines=lines, skipped=list_kept(draft))
    assert skipping.state.keys["kmip-a"] == backup.keys["kmip-a"]


def test_the_settings_of_a_later_key_of_the_same_name_are_not_applied():
    world = begin(SUPPORTED)
    create = c.CreateKey(request(), "a", "AES_256_GCM", 0, 30_000, {}, new(1), transit=TransitRecord())
    do(world, create)
    backup = save(world)
    do(world, c.DiscardKey(request(), "a", 10**6))
    do(world, replace(create, request=request()))
    do(world, c.ConfigureKey(request(), "a", c.KeyChanges(deletion_protection=True)))
    assert go_back(backup, world).state.keys["a"] == backup.keys["a"]


def test_a_skipped_setting_hides_no_other_that_the_audit_log_lacks(world):
    backup = save(world)
    update(world, max_staleness_ms=1)
    lines = list(world.state.audit)
    update(world, allow_leases=False)
    key = go_back(backup, world, lines=lines, skipped=[backup.audit_length + 1]).state.keys["payments"]
    assert key.max_staleness_ms == 30_000
    assert not key.allow_leases


@pytest.mark.parametrize("skips", [False, True])
def test_a_policys_record_hides_no_narrowing_that_the_audit_log_lacks(world, skips):
    def allow(*actions):
        do(world, c.UpdatePolicy(request(), "use", 0, "", (RuleRecord(actions),)))

    do(world, c.CreatePolicy(request(), "use", "", (RuleRecord(("crypto.decrypt", "crypto.encrypt")),)))
    backup = save(world)
    allow("crypto.decrypt", "crypto.encrypt", "keys.export")
    lines = list(world.state.audit)
    allow("crypto.encrypt")
    draft = go_back(backup, world, lines=lines, skipped=[backup.audit_length + 1] if skips else [])
    assert [rule.actions for rule in draft.state.policies["use"].rules] == [("crypto.encrypt",)]
