"""Backup reports in any order, against a model of the newest one."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, rule

from ledgers.ledger_machine import LedgerMachine
from qkms.audit import fields_of
from qkms.branches import Place
from qkms_node.ledger import commands as c
from qkms_node.ledger.backups.rules import find_last_backup_ms
from qkms_node.ledger.history.marks import read_branch
from qkms_node.ledger.history.records import HistoryCause

REQUEST = c.Request("a-request", bytes(32), "cron")


def report(key, history, create_ms, number):
    return c.ReportBackup(REQUEST, "n1", key, history, create_ms, number.to_bytes(32))


class BackupsInAnyOrder(LedgerMachine):
    """The newest backup is that of the current history with the latest time, which is never in the future."""

    COMMANDS = frozenset({c.MarkBranch, c.ReportBackup, c.StartHistory})

    def __init__(self):
        super().__init__()
        self.last_ms = self.count = 0
        self.places = []

    @rule(key=st.sampled_from(("", "a", "b")), offset_ms=st.integers(-900, 900), is_current=st.booleans())
    def back_up(self, key, offset_ms, is_current):
        self.count += 1
        now_ms = self.pass_time(100)
        history = self.world.state.history_id + (not is_current)
        command = report(key, history, now_ms + offset_ms, self.count)
        self.do(command, changes=is_current)
        if is_current:
            self.last_ms = max(self.last_ms, now_ms + min(0, offset_ms))
            record = fields_of(self.world.state.audit[-1])
            assert (record["method"], record["principal"]) == ("report_backup", "cron")

    @rule(is_fork=st.booleans(), age_ms=st.integers(0, 900), times=st.sampled_from((1, 1, 9, 25)))
    def mark(self, is_fork, age_ms, times):
        for _ in range(times):
            self.count += 1
            command = c.MarkBranch(self.count.to_bytes(6), is_fork, self.pass_time(100) - age_ms)
            self.do(command, changes=False)
            assert self.do(command, changes=False).note == "already marked"

    @invariant()
    def has_every_earlier_state_on_its_branch(self):
        state = self.world.state
        branch = read_branch(state)
        self.places.append(Place(branch.marks, state.index, state.revision, state.time_ms))
        assert all(map(branch.has, self.places))
        assert len(branch.marks) <= 32

    @rule()
    def start_history(self):
        self.count += 1
        request = c.Request(f"history-{self.count}", bytes(32), "operator")
        self.do(c.StartHistory(request, "n1", HistoryCause.CONTINUED_ALONE, self.world.time_ms))
        self.last_ms = 0
        self.places = []

    @invariant()
    def knows_the_newest(self):
        assert find_last_backup_ms(self.world.state) == self.last_ms
