"""Imports of keys and versions in any order, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from msgspec.structs import replace

from ledgers.ledger_world import NODES, request, seeded
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.records import VersionState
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
        state = self.world.state
        numbers = sorted(self.sources)
        assert list(iterate_numbers(state, KEY)) == numbers
        assert list(iterate_numbers(state, KEY, after=3)) == [n for n in numbers if n > 3]
        assert [n for n in numbers if state.versions[KEY, n].state is VersionState.ACTIVE] == numbers[-1:]
        assert missing_record(state) == ""
        assert digest(restore(list(snapshot(state)))) == digest(state)
