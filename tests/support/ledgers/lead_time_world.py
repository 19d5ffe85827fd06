"""A ledger with one signing key, whose leader and voters take their steps when a test says so."""

from dataclasses import dataclass

from ledgers.ledger_world import NODES, LedgerWorld, new, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.numbers import next_number
from qkms_node.ledger.keys.usage import list_published
from qkms_node.ledger.members.cluster_version import SERVICES
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.service.keys.rotation_steps import choose_step

KEY = "payments"
LEAD_MS = 600_000
PERIOD_MS = 3_600_000


@dataclass
class LeadTimeWorld(LedgerWorld):
    @classmethod
    def begin(cls, grade=Grade.QKD_PQC, **settings):
        world = cls()
        world.root(1, grade)
        members = (MemberRecord(node, f"{node}:1", f"{node}:2", node, MemberRole.VOTER) for node in NODES)
        world.do(c.BootstrapMembers(tuple(members)))
        world.do(c.RaiseVersion(SERVICES))
        settings = {"lead_time_ms": LEAD_MS, "rotation_period_ms": PERIOD_MS} | settings
        assert world.do(c.CreateKey(request(), KEY, "ED25519", 0, 30_000, {}, new(1), **settings)).changed
        return world

    @property
    def key(self):
        return self.state.keys[KEY]

    @property
    def published(self):
        return list_published(self.state, KEY)

    def make_version(self):
        return new(next_number(self.state, KEY), self.state.active_epoch)

    def update(self, **changes):
        return self.do(c.UpdateKey(request(), KEY, c.KeyChanges(**changes)), 0)

    def propose(self):
        """The command that the leader would propose now, or None."""
        state = self.state
        has_qkd = state.roots[state.active_epoch].grade is Grade.QKD_PQC
        if KEY not in state.rotation_due and not (has_qkd and KEY in state.awaiting_qkd and not self.key.staged):
            return None
        due = choose_step(state, self.key, state.rotation_due.get(KEY, 0), self.time_ms)
        return due and due.build_command(self.make_version(), NODES)

    def confirm_staged(self, nodes=NODES[:2]):
        if number := self.key.staged:
            check = self.state.versions[KEY, number].check_value
            for node in nodes:
                self.do(c.ConfirmVersion(KEY, number, node, check, self.state.revision), 0)

    def run(self, for_ms=0):
        """Lets time pass with a prompt leader and two of three voters."""
        end_ms = self.time_ms + for_ms
        for _ in range(1_000):
            self.confirm_staged()
            if command := self.propose():
                outcome = self.do(command, 0)
                assert outcome.changed, outcome
                assert not outcome.replayed
            elif self.time_ms < end_ms or (self.state.next_due_ms() or end_ms + 1) <= end_ms:
                self.do(c.AdvanceTime(), max(0, min(self.state.next_due_ms() or end_ms, end_ms) - self.time_ms))
            else:
                return
        raise AssertionError("the leader never rests")
