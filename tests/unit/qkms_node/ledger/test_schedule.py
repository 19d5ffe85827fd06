"""From cluster version 6 on, an action that has lost its purpose leaves the schedule at once."""

import heapq

import msgspec
import pytest

from ledgers.ledger_world import HOUR_MS, NODES, LedgerWorld, new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.sessions.records import OfferRecord
from qkms_node.ledger.store.snapshot import digest, restore, snapshot

KEY = "payments"


def set_period(period_ms):
    return c.UpdateKey(request(), KEY, c.KeyChanges(rotation_period_ms=period_ms))


def open_import(import_id):
    return c.OpenImport(request(), KEY, import_id, 2, b"public", 1, b"sealed", HOUR_MS)


def add_member(token):
    return c.AddMember(request(), "node-4", "h:1", "h:2", "node-4", token * 32, HOUR_MS)


def destroy(number):
    return [c.DisableVersion(request(), KEY, number), c.DestroyVersion(request(), KEY, number, HOUR_MS)]


HISTORIES = {
    "rotation": ([set_period(HOUR_MS), c.RotateKey(request(), KEY, 1, new(2))], ["rotate"]),
    "period removed": ([set_period(HOUR_MS), set_period(0)], []),
    "destruction cancelled": ([*destroy(1), c.RestoreVersion(request(), KEY, 1)], []),
    "import replaced": ([open_import("a"), open_import("b")], ["expire_import"]),
    "import used": ([open_import("a"), c.ImportVersion(request(), KEY, "a", new(2), NODES)], []),
    "grant revoked": (
        [
            c.CreateGrant(request(), "g", "bob", ("keys.get",), ("keys/a",), (), HOUR_MS),
            c.RevokeGrant(request(), "g"),
        ],
        [],
    ),
    "join token replaced": ([add_member(b"a"), add_member(b"b")], ["forget_token"]),
    "member removed": ([add_member(b"a"), c.RemoveMember(request(), "node-4")], []),
    "session closed": (
        [
            c.OpenSession(request(), "s", "bob", 1, OfferRecord(b"m", b"x", b"n"), 0, HOUR_MS),
            c.CloseSession(request(), "s"),
        ],
        ["forget_session"],
    ),
    "SAE key collected": (
        [
            c.DrawSaeKeys(request(), "a", ("b",), 256, 1, (c.NewSaeKey("k", b"sealed"),), 10, HOUR_MS),
            c.CollectSaeKeys(request(), "a", "b", ("k",)),
        ],
        ["forget_sae_key"],
    ),
}


def run(version, commands) -> LedgerWorld:
    world = seeded()
    world.do(c.RaiseVersion(version))
    world.do(c.BootstrapMembers(tuple(MemberRecord(n, f"{n}:1", f"{n}:2", n, MemberRole.VOTER) for n in NODES)))
    world.create()
    for command in commands:
        outcome = world.do(command)
        assert outcome.changed, outcome.message
    return world


@pytest.mark.parametrize(("commands", "left"), HISTORIES.values(), ids=HISTORIES)
def test_superseded_action_is_cancelled(commands, left):
    state = run(6, commands).state
    assert [kind for _, kind, *_ in state.due] == left
    assert digest(restore(snapshot(state))) == digest(state)


@pytest.mark.parametrize(("commands", "left"), HISTORIES.values(), ids=HISTORIES)
def test_superseded_action_stays_while_older_nodes_keep_it(commands, left):
    assert len(run(5, commands).state.due) == len(left) + 1


def test_snapshot_holds_the_schedule_as_a_heap():
    world = seeded()
    times = [(n * 7_919) % 200 for n in range(200)]
    for time_ms in times:
        world.state.schedule(time_ms, "rotate", KEY)
    chunks = map(msgspec.msgpack.decode, list(snapshot(world.state))[1:])
    rows = [row for name, some in chunks if name == "due" for row in some]
    assert [heapq.heappop(rows)[0] for _ in times] == sorted(times)
