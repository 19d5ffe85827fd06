"""A backup with the replayed audit log is compared with the ledger that wrote the log."""

import itertools
import random

import pytest

from ledger_models.exposures import protected, setting
from ledgers.audit_replay import begin, catch_up, change_key, save, texts
from ledgers.ledger_world import HOUR_MS, LedgerWorld, request
from qkms.audit import AuditBroken, Head, append, fields_of
from qkms_node.access.policy import Call, decide
from qkms_node.access.rules import compile_rules
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.keys.numbers import next_number
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.roots.exposure import find_exposed_epoch
from qkms_node.ledger.state import Refusal, State
from qkms_node.service.restore.replay.records import Mutation
from qkms_node.service.restore.replay.run import SUBJECTS, replay


def serves(state, number, use):
    try:
        return bool(version_for(state, "payments", number, use))
    except Refusal:
        return False


@pytest.mark.parametrize("version", [7, 8])
@pytest.mark.slow
def test_versions_serve_as_they_did_at_the_end_of_the_log(version):
    for seed in range(150):
        draw = random.Random(seed)
        world = begin(version)
        world.create()
        for _ in range(draw.randrange(15)):
            change_key(world, draw)
        backup = save(world)
        for _ in range(draw.randrange(40)):
            change_key(world, draw)
        live = world.state
        (restored, findings) = catch_up(backup, world)
        assert set(restored.keys) == set(live.keys), seed
        by_hand = " ".join(each.text for each in findings.unapplied)
        assert " by alice" not in by_hand, (seed, "the ledger's rules refused a record")
        for (_, number), record in restored.versions.items():
            original = live.versions["payments", number]
            assert (record.wrapped, record.compromise_ms) == (original.wrapped, original.compromise_ms), seed
            stands_in = record.state is VersionState.ACTIVE and original.state is VersionState.DEACTIVATED
            assert record.state is original.state or stands_in, seed
            if "does not say how" not in by_hand:
                assert serves(restored, number, Use.PROCESS) == serves(live, number, Use.PROCESS), seed
                assert not serves(restored, number, Use.PROTECT) or serves(live, None, Use.PROTECT), seed
        if "payments" in live.keys:
            lost = {
                n for (_, n), v in live.versions.items() if v.wrapped and ("payments", n) not in restored.versions
            }
            assert set(texts(findings.lost)) == {f"keys/payments/versions/{n}" for n in lost}, seed
            if serves(live, None, Use.PROTECT) and live.keys["payments"].primary in lost:
                assert findings.rotations or "give it a new one" in by_hand, seed
            if findings.rotations:
                assert live.versions["payments", live.keys["payments"].primary].state is VersionState.ACTIVE, seed


PRINCIPALS = ("svc/a", "svc/b", "other", "external:x")
CALLS = [
    Call(principal, action, key, frozenset(context), grade)
    for principal, action, key, context, grade in itertools.product(
        PRINCIPALS, ("crypto.encrypt", "crypto.decrypt", "keys.get"), ("pay.a", "pay.b", "x"), ((), ("t",)), (1, 2)
    )
]


def change_access(world, draw):
    def some(*choices):
        return tuple(draw.sample(choices, draw.randint(1, 2)))

    def draw_rule():
        actions, keys = some("*", "crypto.*", "crypto.decrypt", "keys.get"), some("*", "pay.*", "pay.a", "x")
        if draw.random() < 0.3:
            return RuleRecord(actions, keys, "deny")
        return RuleRecord(actions, keys, "allow", draw.choice(((), ("t",))), draw.choice(((), (), (1,), (2,))))

    name = draw.choice("pqr")
    state = world.state
    rules = tuple(draw_rule() for _ in range(draw.randint(1, 2)))
    role = some("*", "svc/*", "external:*", *PRINCIPALS), some(*"pqr")
    policy = c.UpdatePolicy(request(), name, 0, "", rules) if name in state.policies else None
    assigned = c.UpdateRole(request(), name, 0, "", *role) if name in state.roles else None
    steps = [
        policy or c.CreatePolicy(request(), name, "", rules),
        assigned or c.CreateRole(request(), name, "", *role),
    ]
    world.do(draw.choice([*steps * 4, c.DeletePolicy(request(), name, 0), c.DeleteRole(request(), name, 0)]))


def decide_all(state):
    """The calls that are allowed, those that a rule denies, and those that are allowed without the denies."""
    rules = compile_rules((), (), state)
    decisions = {call: decide(rules, call) for call in CALLS}
    only_allows = type(rules)(tuple(rule for rule in rules.rules if rule.allow))
    return (
        {call for call, decision in decisions.items() if decision.allowed},
        {call for call, decision in decisions.items() if decision.rule and not decision.allowed},
        {call for call in CALLS if decide(only_allows, call).allowed},
    )


@pytest.mark.slow
def test_access_has_every_later_deny_and_no_later_allow():
    for seed in range(60):
        draw = random.Random(seed)
        world = begin()
        for _ in range(15):
            change_access(world, draw)
        backup = save(world)
        _, _, granted_before = decide_all(backup)
        for _ in range(draw.randrange(8)):
            change_access(world, draw)
        restored, findings = catch_up(backup, world)
        (allowed, denied, _), (allowed_live, denied_live, _) = decide_all(restored), decide_all(world.state)
        assert allowed <= allowed_live & granted_before, seed
        assert denied == denied_live, seed
        assert allowed == allowed_live or findings.lost, seed


def test_narrowed_policy_keeps_what_both_forms_allow():
    world = begin()
    world.do(c.CreatePolicy(request(), "shop", "", (RuleRecord(("crypto.*",), ("pay.a",)),)))
    backup = save(world)
    world.do(
        c.UpdatePolicy(request(), "shop", 0, "", (RuleRecord(("crypto.encrypt",), ("pay.*",), per_minute=9),))
    )
    restored, findings = catch_up(backup, world)
    assert restored.policies["shop"].rules == (RuleRecord(("crypto.encrypt",), ("pay.a",), per_minute=9),)
    assert texts(findings.lost) == {"policies/shop": "allow crypto.encrypt on pay.* at rate 9:0"}


@pytest.mark.parametrize(("version", "keys"), [(7, 1), (8, 2_000)])
def test_ban_without_detail_is_left_to_the_operator(version, keys):
    world = begin(version)
    backup = save(world)
    names = tuple(f"key-{number}" for number in range(keys))
    world.do(c.CreatePolicy(request(), "ban", "", (RuleRecord(("*",), names, "deny"),)))
    assert "detail" not in fields_of(world.state.audit[-1])
    world.do(c.CreateRole(request(), "ban", "", ("thief",), ("ban",)))
    _, findings = catch_up(backup, world)
    assert {each.name for each in (*findings.unapplied, *findings.lost)} == {"policies/ban", "roles/ban"}
    assert "repeat that" in texts(findings.unapplied)["policies/ban"]


def test_wildcard_does_not_cover_clients_of_another_ca():
    world = begin()
    world.do(c.CreatePolicy(request(), "all", "", (RuleRecord(("*",)),)))
    world.do(c.CreateRole(request(), "all", "", ("*",), ("all",)))
    backup = save(world)
    world.do(c.UpdateRole(request(), "all", 0, "", ("shop", "external:x"), ("all",)))
    assert catch_up(backup, world)[0].roles["all"].principals == ("shop",)


@pytest.mark.parametrize("before_backup", [True, False])
def test_deactivated_version_never_stands_in_for_a_lost_one(before_backup):
    world = begin()
    world.create()
    backup = save(world)
    world.do(c.DeactivateVersion(request(), "payments", 1))
    backup = save(world) if before_backup else backup
    world.rotate(1)
    restored, findings = catch_up(backup, world)
    assert not serves(restored, None, Use.PROTECT)
    assert findings.rotations == {"payments": 1}


def test_reversed_withdrawal_is_not_reported():
    world = begin()
    world.create()
    backup = save(world)
    for command in (c.DisableKey(request(), "payments"), c.EnableKey(request(), "payments")):
        world.do(command)
    for kind in (c.DisableVersion, c.EnableVersion):
        world.do(kind(request(), "payments", 1))
    restored, findings = catch_up(backup, world)
    assert serves(restored, None, Use.PROTECT)
    assert not findings.applied


@pytest.mark.parametrize(
    ("later", "exposed", "sets"),
    [
        ([c.ExposeRoots(request())], 1, ["s1"]),
        ([c.RemoveRecovery(request(), "s1")], 0, []),
        ([setting("s2", "s1", epoch=1)], 0, []),
        ([c.RemoveRecovery(request(), "s1"), setting("s2")], 1, []),
    ],
)
def test_an_exposure_after_the_backup_is_replayed(later, exposed, sets):
    world = protected()
    backup = save(world)
    for command in later:
        assert world.do(command).changed
    restored, _ = catch_up(backup, world)
    assert (find_exposed_epoch(restored), list(restored.recovery)) == (exposed, sets)


def test_a_replay_adds_no_exposure_to_a_backup_that_older_nodes_may_restore():
    world = begin(11)
    backup = save(world)
    world.do(c.RaiseVersion(12))
    assert world.do(c.ExposeRoots(request())).changed
    assert not catch_up(backup, world)[0].exposures


def test_credentials_end_and_renew_but_are_never_created():
    world = begin()
    for name in ("renewed", "revoked"):
        world.do(c.CreateToken(request(), name, "vault", HOUR_MS))
    world.do(c.CreateGrant(request(), "lent", "bob", ("crypto.decrypt",), ("payments",), (), 9 * HOUR_MS))
    world.do(c.SetRecovery(request(), "stolen", "", 2, 3, b"m", b"x"))
    world.do(c.WrapToRecovery(1, "stolen", b"root"))
    backup = save(world)
    world.do(c.RevokeToken(request(), "revoked"))
    world.do(c.RevokeGrant(request(), "lent"))
    world.do(c.RenewToken(request(), "renewed", 0), HOUR_MS // 2)
    world.do(c.CreateToken(request(), "later", "vault", HOUR_MS))
    world.do(c.SetRecovery(request(), "fresh", "stolen", 2, 3, b"m", b"x"))
    restored, findings = catch_up(backup, world)
    assert {name: token.expire_ms for name, token in restored.tokens.items()} == {
        "renewed": world.state.tokens["renewed"].expire_ms
    }
    assert not restored.grants
    assert not restored.recovery
    assert not restored.roots[1].recovery_sealed
    assert set(texts(findings.applied)) == {"tokens/revoked", "grants/lent", "recovery"}
    assert texts(findings.lost) == {"tokens/later": "created for vault by alice"}
    assert set(texts(findings.unapplied)) == {"recovery"}


def test_lost_version_of_a_restored_cluster_has_its_own_number():
    world = begin()
    world.create()
    world.do(c.StartHistory(request(), "node-1", 2, world.time_ms))
    backup = save(world)
    number = next_number(world.state, "payments")
    world.rotate(1)
    _, findings = catch_up(backup, world)
    assert set(texts(findings.lost)) == {f"keys/payments/versions/{number}"}
    assert findings.rotations == {"payments": 1}


def forge(backup, **fields):
    record = {"time_ms": 5, "principal": "mallory", "resource": "keys/payments"} | fields
    return [append(Head(backup.audit_length, backup.audit_head), record)[0]]


@pytest.mark.parametrize(
    "fields",
    [
        {"method": "update_key", "detail": {"changes": {"required_grade": 99}}},
        {"method": "update_key", "detail": {"changes": {"min_decrypt": 2**70}}},
        {"method": "update_key", "detail": {"changes": {"exportable": True}}},
        {"method": "create_policy", "detail": {"description": "", "rules": [{"actions": ["*"], "burst": 2**70}]}},
        {"method": "create_role", "detail": {}},
        {"method": "disable_key", "time_ms": -1},
        {"method": 7},
    ],
)
def test_impossible_record_is_refused(fields):
    world = begin()
    world.create()
    backup = save(world)
    with pytest.raises(AuditBroken):
        catch_up(backup, world, forge(backup, **fields))


def test_unknown_method_is_left_to_the_operator():
    world = begin()
    backup = save(world)
    _, findings = catch_up(backup, world, forge(backup, method="melt_key"))
    assert texts(findings.unapplied) == {"keys/payments": "melt_key by mallory: this release cannot replay it"}


def test_log_must_continue_the_backup():
    world = begin()
    other = LedgerWorld()
    other.time_ms += 1
    other.root(1)
    other.do(c.RaiseVersion(8))
    backup = save(world)
    for name in ("a", "b"):
        world.create(name)
    *_, first, second = world.state.audit
    for lines in (other.state.audit, [second], [first.replace(b"keys/a", b"keys/c"), second]):
        with pytest.raises(AuditBroken):
            catch_up(backup, world, lines)


FROZEN = """
abort_version activate_version begin_rotation change_object close_session compromise_version configure_key
create_grant create_issuer create_key create_policy create_role create_token deactivate_version delete_issuer
delete_key delete_policy delete_role destroy destroy_version disable_key disable_mount disable_version
discard_key enable_key enable_mount enable_version evict_access_token expire_access_token expire_grant
expose_roots import_key import_version purge purge_key recover_key reject_version remove_recovery renew_token
restore_version revoke_certificates revoke_grant revoke_token rotate_key set_certificate_chain set_recovery
stage_partner_version stage_version trim_key tune_mount update_issuer update_key update_policy update_role
erase_key finish_erasure restore_key
"""


def test_the_replay_learns_no_new_command():
    """Segments restore the rows of a new command. Only one whose omission would break a guarantee is added."""
    assert sorted(method for subject in SUBJECTS for method in subject.METHODS) == sorted(FROZEN.split())
    findings = replay(State(), [Mutation(1, 1, "alice", "a_new_command", "keys/a")], 1)
    assert [each.text for each in findings.unapplied] == ["a_new_command by alice: this release cannot replay it"]
