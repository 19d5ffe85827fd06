"""Comparing states finds each withdrawal of every history, and nothing else."""

import copy
import random

import pytest

from ledger_models.exposures import protected
from ledgers.audit_replay import begin, save
from ledgers.ledger_world import HOUR_MS, request
from qkms.audit import Head
from qkms.v1 import cluster_pb2 as pb
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.certificates.matching import format_name, key_of
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.issuers.records import IssuerSettings
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.sessions.records import OfferRecord
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.restore.comparison import compare
from qkms_node.service.restore.draft import Draft
from qkms_node.service.restore.later import is_needed
from qkms_node.service.restore.replay.records import Tail

ALLOW = RuleRecord(("crypto.decrypt",))
DENY = RuleRecord(("crypto.decrypt",), effect="deny")
ISSUER = IssuerSettings("https://issuer.example", "qkms", {"sub": ("a",)}, "spiffe://test/ci/a", HOUR_MS)
DEFENCES = (
    "certificate",
    "compromise",
    "token",
    "grant",
    "deny",
    "issuer",
    "logins",
    "disable",
    "key",
    "policy",
    "role",
    "deactivate",
    "minimum",
)
KINDS = (*DEFENCES, "destroy")


def do(world, command):
    outcome = world.do(command)
    assert outcome.changed, outcome


def prepare(world, kind, name):
    """Creates something to withdraw. Returns its resource, the withdrawal, and whether a state still allows it."""
    target = request(), name
    match kind:
        case "certificate":
            selector = Selector(principal=f"spiffe://test/service/{name}", issued_before_ms=1)
            revoke = c.RevokeCertificates(request(), selector)
            return format_name(selector), revoke, lambda state: key_of(selector) not in state.revocations
        case "token":
            do(world, c.CreateToken(request(), name, "bob", HOUR_MS))
            return f"tokens/{name}", c.RevokeToken(*target), lambda state: name in state.tokens
        case "grant":
            do(world, c.CreateGrant(request(), name, "bob", ALLOW.actions, ("a",), (), HOUR_MS))
            return f"grants/{name}", c.RevokeGrant(*target), lambda state: name in state.grants
        case "issuer" | "logins":
            do(world, c.CreateIssuer(request(), name, ISSUER))
            issuer = world.state.issuers[name]
            update = c.UpdateIssuer(*target, 0, c.IssuerChanges(), revoke_logins=True)
            command = update if kind == "logins" else c.DeleteIssuer(*target, 0)
            return f"issuers/{name}", command, lambda state: state.issuers.get(name) == issuer
        case "deny":
            do(world, c.CreatePolicy(request(), name, "", (DENY,)))
            ban = c.CreateRole(*target, "", (name,), (name,))
            return f"roles/{name}", ban, lambda state: all(name not in x.principals for x in state.roles.values())
        case "policy" | "role":
            do(world, c.CreatePolicy(request(), name, "", (ALLOW,)))
            if kind == "policy":
                return f"policies/{name}", c.DeletePolicy(*target, 0), lambda state: name in state.policies
            do(world, c.CreateRole(request(), name, "", ("bob",), (name,)))
            return f"roles/{name}", c.DeleteRole(*target, 0), lambda state: name in state.roles
    world.create(name)
    world.rotate(world.state.keys[name].primary, key_id=name)
    first = world.state.first_version
    command = {
        "compromise": c.CompromiseVersion(*target, first, "stolen"),
        "disable": c.DisableVersion(*target, first),
        "destroy": c.DestroyVersion(*target, first, 0),
        "deactivate": c.DeactivateVersion(*target, first),
        "key": c.DisableKey(*target),
        "minimum": c.UpdateKey(*target, c.KeyChanges(min_decrypt=first + 1)),
    }[kind]

    def is_usable(state):
        key = state.keys.get(name)
        if key is None or key.disabled or key.min_decrypt or key.revoked:
            return False
        return state.versions[name, first].state is VersionState.DEACTIVATED

    return f"keys/{name}" + ("" if kind in ("key", "minimum") else f"/versions/{first}"), command, is_usable


def fork(world, state, cause=HistoryCause.CONTINUED_ALONE):
    """Starts a history from an earlier state, after `world` has ended."""
    forked = copy.copy(world)
    forked.state = restore(snapshot(state))
    forked.time_ms += 5_000
    base = state.revision, state.time_ms
    do(forked, c.StartHistory(request(), "node-1", cause, forked.time_ms, base=base))
    return forked


def plan(backup, ends, *, lines=(), goes_back=False, skipped=(), is_clone=False):
    options = pb.RestoreOptions(has_audit=True, skip_records=skipped)
    if goes_back:
        options.until.FromMilliseconds(backup.time_ms + 1)
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_needed)
    tail.extend(lines)
    draft = Draft(restore(snapshot(backup)), tail, options, ends[-1].time_ms)
    for end in ends:
        draft.compare(end.state, is_clone=is_clone)
    assert not missing_record(draft.state)
    return draft


def list_named(draft):
    undone = (each.record for each in draft.later if not each.is_kept)
    withdrawn = {each.resource for each in undone if not each.method.startswith(("create_", "rotate_"))}
    return withdrawn | {each.name for each in draft.findings.unapplied}


@pytest.mark.parametrize("seed", range(30))
def test_each_withdrawal_is_in_force_or_named_and_nothing_else_is(seed):
    draw = random.Random(seed)
    worlds = [begin(13)]
    backups = []
    things = []
    withdrawn = set()
    for step in range(50):
        world = worlds[-1]
        if backups and draw.random() < 0.08:
            cause = draw.choice((HistoryCause.CONTINUED_ALONE, HistoryCause.LOSS_ACCEPTED))
            worlds.append(fork(world, draw.choice(backups)[0], cause))
        elif things and draw.random() < 0.5:
            resource, command, is_allowed = draw.choice(things)
            if is_allowed(world.state) and world.do(command).changed:
                withdrawn.add(resource)
        else:
            things.append(prepare(world, draw.choice(KINDS), f"name-{step}"))
        if step % 7 == 0:
            backups.append((save(worlds[-1]), worlds[-1]))
    assert withdrawn
    for backup, world in backups:
        lines = list(world.state.audit)[: draw.randrange(world.state.audit_length + 1)]
        draft = plan(backup, worlds, lines=lines, goes_back=draw.random() < 0.5)
        named = list_named(draft)
        for resource, _, is_allowed in things:
            if resource in withdrawn:
                assert resource in named or not is_allowed(draft.state), resource
            else:
                assert resource not in named
                assert is_allowed(draft.state) == is_allowed(backup), resource


@pytest.mark.parametrize("has_audit", [True, False])
@pytest.mark.parametrize("kind", KINDS)
def test_a_later_defence_stays_unless_its_one_record_is_skipped(kind, has_audit):
    world = begin(13)
    resource, command, is_allowed = prepare(world, kind, "name")
    backup = save(world)
    do(world, command)
    options = {"lines": list(world.state.audit) if has_audit else (), "goes_back": True}
    ends = [world, fork(world, world.state)]
    draft = plan(backup, ends, **options)
    [decision] = draft.later
    assert (decision.record.resource, decision.is_kept) == (resource, kind in DEFENCES)
    assert is_allowed(draft.state) != decision.is_kept
    do(world, prepare(world, "certificate", "meanwhile")[1])
    assert is_allowed(plan(backup, ends, skipped=[decision.record.n], **options).state)


@pytest.mark.parametrize("kind", KINDS)
def test_a_rehearsal_or_clone_changes_nothing(kind):
    world = begin(13)
    resource, command, is_allowed = prepare(world, kind, "name")
    backup = save(world)
    rehearsal = fork(world, backup)
    do(rehearsal, command)
    do(world, command)
    for draft in (plan(backup, [rehearsal]), plan(backup, [world], goes_back=True, is_clone=True)):
        assert (is_allowed(draft.state), list_named(draft), len(draft.warnings)) == (True, {resource}, 1)


@pytest.mark.parametrize("kind", KINDS)
def test_a_fork_that_is_dated_too_late_hides_nothing(kind):
    lost = begin(13)
    resource, command, _ = prepare(lost, kind, "name")
    survivor = copy.copy(lost)
    survivor.state = save(lost)
    do(lost, command)
    for name in "abc":
        survivor.create(name)
    do(survivor, c.StartHistory(request(), "node-1", HistoryCause.LOSS_ACCEPTED, survivor.time_ms))
    assert resource in list_named(plan(survivor.state, [lost]))


def test_what_was_allowed_again_or_has_expired_is_no_withdrawal():
    lost = begin(13)
    prepare(lost, "token", "token")
    for kind in ("key", "deny"):
        do(lost, prepare(lost, kind, kind)[1])
    survivor = fork(lost, lost.state)
    lost.time_ms += 2 * HOUR_MS
    lost.create("late")
    assert "token" not in lost.state.tokens
    do(survivor, c.EnableKey(request(), "key"))
    do(survivor, c.DeleteRole(request(), "deny", 0))
    assert list_named(plan(survivor.state, [lost])) == set()


@pytest.mark.parametrize(("keys", "branches"), [(("a", "b"), ()), (("b",), ("one", "two"))])
def test_a_deny_is_listed_with_each_branch_unless_a_wider_one_is_in_force(keys, branches):
    def deny(patterns):
        world = begin(13)
        do(world, c.CreatePolicy(request(), "ban", "", (RuleRecord(DENY.actions, patterns, effect="deny"),)))
        do(world, c.CreateRole(request(), "ban", "", ("eve",), ("ban",)))
        return world.state

    draft = Draft(deny(keys), None, pb.RestoreOptions(), 0)
    for branch in ("one", "two"):
        draft.compare(deny(("a",)), is_clone=True, branch=branch)
    sources = [each.text.partition(" in ")[2] for each in draft.findings.unapplied]
    assert sources == [f"branch {branch} of history 0" for branch in branches]


OFFER = OfferRecord(b"m", b"x", b"n")


@pytest.mark.parametrize(
    ("resource", "creation", "withdrawal"),
    [
        ("sessions/s", c.OpenSession(request(), "s", "bob", 1, OFFER, 0, HOUR_MS), c.CloseSession(request(), "s")),
        ("mounts/m", c.EnableMount(request(), "m", {}), c.DisableMount(request(), "m")),
        ("recovery", None, c.RemoveRecovery(request(), "s1")),
        ("roots", None, c.ExposeRoots(request())),
    ],
)
def test_withdrawals_beside_keys_and_access_are_named(resource, creation, withdrawal):
    world = protected()
    if creation is not None:
        do(world, creation)
    backup = save(world)
    assert not list(compare(backup, world.state))
    do(world, withdrawal)
    assert resource in list_named(plan(backup, [world], is_clone=True))
