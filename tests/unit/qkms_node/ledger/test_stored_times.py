"""The ledger stamps "now", and every stored time declares what a step back does to it."""

from collections import defaultdict

import msgspec
import pytest
from msgspec import inspect
from msgspec.structs import asdict, replace

from ledgers.ledger_world import HOUR_MS, request, seeded
from qkms.audit import fields_of
from qkms_node.ledger import commands as c
from qkms_node.ledger.certificates.commands import NOW, ReportedCertificate
from qkms_node.ledger.certificates.matching import find_revocation, format_name
from qkms_node.ledger.certificates.records import CertificateId, Selector, Source
from qkms_node.ledger.clock.stored_times import STORED_TIMES, Effect
from qkms_node.ledger.kmip.records import KmipRecord, Shape, count_from_now
from qkms_node.ledger.members.cluster_version import RELEASE_0_5
from qkms_node.ledger.members.joining import invite
from qkms_node.ledger.records import EventRecord
from qkms_node.ledger.sessions.records import OfferRecord
from qkms_node.ledger.store.snapshot import TABLES

DAY = 24 * HOUR_MS
YEAR = 365 * DAY


@pytest.fixture
def world():
    world = seeded()
    world.do(c.RaiseVersion(RELEASE_0_5), 60 * YEAR)
    return world


def list_structs(kind):
    if isinstance(kind, inspect.StructType):
        yield kind
    parts = kind if isinstance(kind, tuple) else asdict(kind).values() if isinstance(kind, msgspec.Struct) else ()
    for part in parts:
        yield from list_structs(part)


def list_times(value):
    """Yields the declared fields of a record and of those in it, as (name, effect, milliseconds)."""
    if isinstance(value, msgspec.Struct):
        for field, content in asdict(value).items():
            if content and (effect := STORED_TIMES.get(type(value).__name__, {}).get(field)):
                yield f"{type(value).__name__}.{field}", effect, content * (1000 if field.endswith("_s") else 1)
            yield from list_times(content)


def read_times(state):
    return {
        (table, key, name): (effect, time_ms)
        for table, records in state.tables()
        for key, record in records.items()
        for name, effect, time_ms in list_times(record)
    }


def change_object(world, clock_s, **distances_s):
    key = world.state.keys["payments"]
    record = count_from_now(key.kmip or KmipRecord(Shape()), clock_s, **distances_s)
    assert world.do(c.ChangeObject(request(), "payments", record, key.revision, 0)).changed
    return world.state.keys["payments"].kmip


def revoke_now(world):
    selector = Selector(principal="bob", issued_before_ms=NOW)
    return world.do(c.RevokeCertificates(request(), selector, at_most_now=True))


def test_every_stored_time_is_declared():
    found = defaultdict(set)
    for kind in list_structs(inspect.multi_type_info([EventRecord, *(record for _, record in TABLES.values())])):
        for field in kind.fields:
            if field.name.endswith(("_ms", "_s")):
                found[kind.cls.__name__].add(field.name)
    declared = {name: set(fields) for name, fields in STORED_TIMES.items()}
    assert found == declared, "declare it in ledger/clock/stored_times.py"


def test_a_step_back_does_what_is_declared(world):
    world.do(c.AdvanceTime(), YEAR)
    world.create()
    change_object(world, 0, activate_s=0, revoke_s=0, destroy_s=0, deactivate_s=60)
    world.create("rotated")
    for command in (
        c.UpdateKey(request(), "rotated", c.KeyChanges(rotation_period_ms=DAY)),
        c.CreateToken(request(), "t", "alice", HOUR_MS, max_ttl_ms=DAY),
        c.CreateGrant(request(), "g", "bob", ("keys.get",), ("payments",), (), DAY),
        c.OpenSession(request(), "s", "bob", 1, OfferRecord(b"m", b"x", b"n"), 0, HOUR_MS),
        c.CreatePolicy(request(), "p", "", ()),
    ):
        assert world.do(command).changed
    invite(world.state, "node-4", b"hash", HOUR_MS, "alice")
    revoke_now(world)
    before = read_times(world.state)
    world.do(c.AdvanceTime(), -YEAR)
    after = read_times(world.state)
    now_ms = world.state.time_ms
    for place, (effect, time_ms) in before.items():
        if effect is Effect.LIMITED:
            assert after[place][1] <= now_ms, place
        elif effect is Effect.MOVED:
            assert after[place][1] == pytest.approx(time_ms - YEAR, abs=1_000), place
        else:
            assert after[place][1] == time_ms, place


@pytest.mark.parametrize("error_s", [86_400, 20, -86_400])
def test_an_activated_object_is_active_by_every_clock(world, error_s):
    world.create()
    record = change_object(world, world.time_ms // 1000 + error_s, activate_s=0)
    assert (record.restrictions.activate_s, record.restrictions.from_now) == (world.state.time_ms // 1000, ())
    assert not record.restrictions.is_pre_active(0)
    assert fields_of(world.state.audit[-1])["detail"]["restrictions"]["activated"]


def test_a_later_activation_counts_from_the_ledgers_time(world):
    world.create()
    given = change_object(world, 0, activate_s=60).restrictions
    now_s = world.state.time_ms // 1000
    assert (given.is_pre_active(now_s + 59), given.is_pre_active(now_s + 60)) == (True, False)


def test_a_revocation_up_to_now_covers_what_is_known_and_nothing_later(world):
    ahead = CertificateId("f", "0A", "bob", world.time_ms + 20_000, ("ca",))
    world.do(c.RecordCertificates("node-1", (ReportedCertificate(ahead, 2**47, Source.REGISTERED),)))
    selector = revoke_now(world).revocation.selector
    assert selector.issued_before_ms == world.state.time_ms + 1
    assert fields_of(world.state.audit[-1])["resource"] == format_name(selector)
    assert find_revocation(world.state, ahead)
    assert not find_revocation(world.state, replace(ahead, serial="0B"))


def test_a_repeat_replaces_a_revocation_that_an_older_node_dated_in_the_future(world):
    world.do(c.RevokeCertificates(request(), Selector(principal="bob", issued_before_ms=world.time_ms + DAY)))
    assert revoke_now(world).changed
    assert not find_revocation(world.state, CertificateId("f", "0A", "bob", world.time_ms + 1, ("ca",)))
