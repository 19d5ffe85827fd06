"""ImportKey: version numbers with gaps, repetition, later versions, and what is refused."""

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from msgspec.structs import replace

from ledger_machine import FEW_AND_MANY, run_alike
from ledger_world import HOUR_MS, NODES, request, seeded
from qkms_node.keys.grade import Grade
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.history.rules import MAX_BY_CLOCK, start_history
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.records import TransitRecord, VersionState
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import digest, restore, snapshot

KEY = "payments"
VAULT = Origin(Format.VAULT, hmac_key=b"wrapped")


def importing(numbers, when=c.WhenPresent.MERGE, source="vault", origin=VAULT, key=None, **more):
    asked = request()
    versions = tuple(c.ImportedVersion(n, b"w", f"{source}{n}".encode(), b"", 1000 + n, origin) for n in numbers)
    creation = replace(c.CreateKey(asked, KEY, "AES_256_GCM", 0, 30_000, {}, None), **(key or {}))
    return c.ImportKey(asked, creation, more.pop("epoch", 1), versions, NODES, when, **more)


class ImportsInAnyOrder(RuleBasedStateMachine):
    """The model: where each version number of one key came from."""

    COMMANDS = frozenset({c.ImportKey, c.RotateKey, c.StartHistory})

    def __init__(self):
        super().__init__()
        self.world = seeded()
        self.sources = {}

    @rule(numbers=st.sets(st.integers(1, 7), min_size=1).map(sorted), source=st.sampled_from("aab"))
    def merge(self, numbers, source):
        highest = max(self.sources, default=0)
        old = [self.sources.get(number) for number in numbers if number <= highest]
        fits = not self.sources or set(old) == {source}
        outcome = self.world.do(importing(numbers, source=source))
        assert outcome.code == ("" if fits else "KEY_EXISTS")
        assert outcome.changed == (fits and numbers[-1] > highest)
        self.sources |= dict.fromkeys(numbers if fits else (), source)

    @rule(late=st.booleans())
    def append(self, late):
        number = next_number(self.world.state, KEY) - late
        outcome = self.world.do(importing([number], c.WhenPresent.APPEND, "c", numbered_here=True))
        assert outcome.code == ("KEY_NOT_FOUND" if not self.sources else "PROPOSAL_STALE" if late else "")
        if outcome.changed:
            self.sources[number] = "c"

    @rule()
    def rotate(self):
        if self.sources:
            self.sources[self.world.rotate(max(self.sources)).version.version] = "here"

    @rule()
    def lose_changes(self):
        command = c.StartHistory(request(), "node-1", HistoryCause.LOSS_ACCEPTED, self.world.time_ms)
        assert self.world.do(command).changed

    @invariant()
    def the_model_agrees(self):
        state, numbers = self.world.state, sorted(self.sources)
        assert list(iterate_numbers(state, KEY)) == numbers
        assert list(iterate_numbers(state, KEY, after=3)) == [n for n in numbers if n > 3]
        assert [n for n in numbers if state.versions[KEY, n].state is VersionState.ACTIVE] == numbers[-1:]
        assert missing_record(state) == ""
        assert digest(restore(list(snapshot(state)))) == digest(state)


@FEW_AND_MANY
@pytest.mark.slow
def test_imports_in_any_order(examples):
    run_alike(ImportsInAnyOrder, examples)


def test_versions_keep_their_times_and_await_the_voters():
    world = seeded()
    key = world.do(importing([4, 5], key={"rotation_period_ms": HOUR_MS}, min_decrypt=5)).key
    assert (key.primary, key.min_decrypt, key.next_rotation_ms) == (5, 5, 1005 + HOUR_MS)
    version = world.state.versions[KEY, 4]
    assert (version.grade, version.origin, version.create_ms) == (Grade.IMPORTED, VAULT, 1004)
    assert list(world.state.unconfirmed) == [(KEY, 5)]
    world.witness(5, *NODES)
    assert not world.state.unconfirmed


@pytest.mark.parametrize("number", [50_000_000, MAX_BY_CLOCK])
def test_no_import_makes_two_restores_of_a_backup_use_the_same_numbers(number):
    firsts = set()
    for later_ms in (HOUR_MS, 2 * HOUR_MS):
        world = seeded()
        assert world.do(importing([number])).code == ("INVALID_FIELD" if number == MAX_BY_CLOCK else "")
        state = world.state
        start_history(state, HistoryCause.BACKUP_RESTORED, state.time_ms + later_ms, state.revision, state.time_ms)
        firsts.add(state.first_version)
    assert len(firsts) == 2


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (importing([1, 2], c.WhenPresent.REFUSE), "KEY_EXISTS"),
        (importing([1, 2], origin=None), "KEY_EXISTS"),
        (importing([1, 2], key={"transit": TransitRecord(derived=True)}), "KEY_EXISTS"),
        (importing([1, 2], authorized_as_new=True), "PROPOSAL_STALE"),
        (importing([1, 2], epoch=2), "PROPOSAL_STALE"),
        (importing([1], key={"key_id": "other", "required_grade": Grade.QKD_PQC}), "GRADE_TOO_LOW"),
    ],
)
def test_refusal_changes_nothing(command, code):
    world = seeded()
    world.do(importing([1]))
    before = digest(world.state)
    assert world.do(command, 0).code == code
    assert digest(world.state) == before


def test_quota_counts_every_version():
    world = seeded()
    assert world.do(c.CreateTenant(request(), "acme", "", (), 0, 3, 0)).changed
    assert world.do(importing([1, 2, 3, 4], key={"key_id": "acme.a"})).code == "QUOTA_EXCEEDED"
    for _ in range(2):
        assert world.do(importing([1, 2, 3], key={"key_id": "acme.a"})).code == ""


@pytest.mark.parametrize("allowed", [False, True])
def test_imported_key_is_rotated_only_if_allowed(allowed):
    world = seeded()
    world.do(importing([1], key={"transit": TransitRecord(imported=True, allow_rotation=allowed)}))
    period = c.UpdateKey(request(), KEY, c.KeyChanges(rotation_period_ms=HOUR_MS))
    assert [outcome.changed for outcome in (world.rotate(1), world.do(period), world.stage_version())] == [
        allowed
    ] * 3
