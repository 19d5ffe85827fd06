"""Random losses and recoveries, also from one copy again and again: no revision or version number comes twice."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import NODES, new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.store.references import missing_record
from qkms_node.ledger.store.snapshot import restore, snapshot

KEYS = ("a", "b")
TODAY_MS = 1_800_000_000_000


class HistoriesInAnyOrder(LedgerMachine):
    """`issued` and `highest` are what clients have seen in any history; `kept` is what the ledger should hold."""

    COMMANDS = frozenset({c.StartHistory, c.RestorePart, c.FinishRestore, c.CreateKey, c.RotateKey, c.AdvanceTime})

    def __init__(self):
        super().__init__()
        self.issued = set()
        self.highest = 0
        self.kept = {}
        self.copies = []

    @rule(key_id=st.sampled_from(KEYS))
    def make_a_version(self, key_id):
        self.pass_time(1_000)  # the fastest pace that is guaranteed
        state = self.world.state
        number = next_number(state, key_id)
        if key_id in self.kept:
            outcome = self.do(c.RotateKey(request(), key_id, self.kept[key_id][-1], new(number)))
        else:
            outcome = self.do(c.CreateKey(request(), key_id, "AES_256_GCM", 0, 1_000, {}, new(number)))
        assert (key_id, number) not in self.issued
        assert outcome.revision > self.highest
        self.issued.add((key_id, number))
        self.highest = outcome.revision
        self.kept = self.kept | {key_id: (*self.kept.get(key_id, ()), number)}

    @rule()
    @precondition(lambda self: self.world.time_ms >= TODAY_MS)
    def copy_the_ledger(self):
        """Every restore of a copy from 1970 would start at MAX_BY_CLOCK. Its certificates would have expired."""
        self.copies.append((list(snapshot(self.world.state)), self.kept))

    @rule(later_ms=st.sampled_from((3_600_000, 0)))
    def wait(self, later_ms):
        self.pass_time(max(later_ms, TODAY_MS - self.world.time_ms))

    @rule(data=st.data(), alone=st.booleans())
    @precondition(lambda self: self.copies)
    def lose_and_recover(self, data, alone):
        rows, self.kept = data.draw(st.sampled_from(self.copies))
        now_ms = self.pass_time(2_000_000)
        rows_at_hand = rows if alone else list(snapshot(seeded().state))
        self.world.state = restore(rows_at_hand)
        self.twin = restore(rows_at_hand)
        self.answered = []
        if alone:
            outcome = self.do(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, now_ms))
        else:
            self.do(c.RestorePart("again", 0, tuple(rows), {1: b"own"}))
            outcome = self.do(c.FinishRestore(request(), "again", 1, "node-1", NODES, True, now_ms))
        state = self.world.state
        assert state.history.history_id == outcome.revision == state.revision > self.highest
        assert state.first_event == outcome.revision + 1
        self.highest = outcome.revision

    @invariant()
    def holds_what_was_kept(self):
        state = self.world.state
        assert {key_id: tuple(iterate_numbers(state, key_id)) for key_id in state.keys} == self.kept
        assert not missing_record(state)
