"""Commands on partners' QKD keys in any order, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec.structs import replace

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import NODES, LedgerWorld, new, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.records import PartnerRecord
from qkms_node.ledger.members.cluster_version import RELEASE_0_5

KEY = "shared"


def begin(grade=Grade.QKD_PQC, **settings):
    world = LedgerWorld()
    world.root(1, grade)
    world.do(c.RaiseVersion(RELEASE_0_5))
    for key_id in (KEY, "other"):
        creation = c.CreateKey(request(), key_id, "AES_256_GCM", 0, 0, {}, None)
        assert world.do(replace(creation, **settings)).changed
    return world


def offer(world, qkd_key_id, number=0, key_id=KEY, partner="bank", **link):
    version = new(number or next_number(world.state, key_id), world.state.active_epoch)
    source = PartnerRecord(partner, qkd_key_id, "ticket")
    return c.StagePartnerVersion(request(), key_id, version, NODES, source, not number, **link)


class TicketsInAnyOrder(LedgerMachine):
    """Tickets arrive twice, late, for another key, and after a loss of changes."""

    COMMANDS = frozenset({c.StagePartnerVersion, c.DisputePartnerKey})

    def __init__(self):
        super().__init__()
        self.used = {}
        self.staged = {}
        self.numbers = {KEY: [], "other": []}
        self.lowest = 1
        self.disputed = set()

    def beginning(self):
        return begin()

    def apply(self, command):
        assert self.world.do(command, 0).changed
        self._follow(command)

    @rule(
        qkd_key_id=st.sampled_from("abcdefgAB"),
        key_id=st.sampled_from((KEY, KEY, "other")),
        ahead=st.integers(-2, 2),
    )
    def deliver(self, qkd_key_id, key_id, ahead):
        expected = max(self.lowest, *(number + 1 for number in (0, *self.numbers[key_id])))
        number = max(1, expected + ahead)
        command = offer(self.world, qkd_key_id, number, key_id)
        if known := self.used.get(qkd_key_id.lower()):
            outcome = self.do(command, "" if known[0] == key_id else "TICKET_REJECTED", changes=False)
            assert outcome.code or outcome.version.version == known[1]
        elif number < expected or key_id in self.staged:
            self.do(command, "TICKET_REJECTED" if number < expected else "ROTATION_PENDING")
        else:
            self.do(command)
            self.used[qkd_key_id.lower()] = (key_id, number)
            self.staged[key_id] = number
            self.numbers[key_id].append(number)

    @rule(qkd_key_id=st.sampled_from("abcA"))
    def dispute(self, qkd_key_id):
        is_new = qkd_key_id.lower() not in {*self.used, *self.disputed}
        self.do(c.DisputePartnerKey(qkd_key_id), changes=is_new)
        self.disputed.add(qkd_key_id.lower())
        if qkd_key_id.lower() not in self.used:
            self.do(offer(self.world, qkd_key_id.swapcase()), "TICKET_REJECTED")

    @rule(aborts=st.booleans())
    @precondition(lambda self: self.staged)
    def finish(self, aborts):
        key_id, number = self.staged.popitem()
        if aborts:
            self.apply(c.AbortVersion(request(), key_id, number, ""))
            return
        for node in NODES:
            self.apply(c.ConfirmVersion(key_id, number, node, new(number).check_value, self.world.state.revision))
        self.apply(c.ValidateVersion(request(), key_id, number))
        self.apply(c.ActivateVersion(request(), key_id, number, self.world.state.keys[key_id].primary))

    @rule()
    def lose_changes(self):
        self.apply(c.StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, self.world.time_ms))
        self.lowest = self.world.state.first_version

    @invariant()
    def each_qkd_key_is_one_version(self):
        assert {key_id: list(iterate_numbers(self.world.state, key_id)) for key_id in self.numbers} == self.numbers
