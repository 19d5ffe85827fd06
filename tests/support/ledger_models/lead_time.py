"""Operators, voters and leaders act on a key with a lead time in any order; leaders' commands may arrive late."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from ledgers.audit_replay import catch_up, save
from ledgers.lead_time_world import KEY, LEAD_MS, PERIOD_MS, LeadTimeWorld
from ledgers.ledger_world import NODES, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.lead_time import plan_rotation
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.store.snapshot import digest


class WatchedWorld(LeadTimeWorld):
    """Judges every change of the primary version by what a verifier could see."""

    seen = (0, 0)
    """The published next version, and since when."""
    is_requested = False

    def do(self, command, later_ms=1):
        if KEY not in self.state.keys:
            return super().do(command, later_ms)
        key = self.key
        old = self.state.versions[KEY, self.key.primary]
        outcome = super().do(command, later_ms)
        if outcome.changed and isinstance(command, c.BeginRotation):
            self.is_requested = True
        if self.key.primary != key.primary:
            if (
                key.lead_time_ms
                and old.state is VersionState.ACTIVE
                and not getattr(command, "immediately", False)
            ):
                assert self.seen[0] == self.key.primary
                assert self.time_ms - self.seen[1] >= key.lead_time_ms
            if getattr(command, "automatic", False) or getattr(command, "due_ms", 0):
                is_due = 0 < key.rotation_period_ms <= self.time_ms - old.activate_ms
                assert is_due or self.is_requested or (key.prefer_qkd and old.grade is Grade.PQC)
                assert not key.disabled
                assert not key.deactivate_ms
            self.is_requested = False
        if self.published[1] != self.seen[0]:
            self.seen = self.published[1], self.time_ms
        return outcome


class RotationsWithLeadTime(RuleBasedStateMachine):
    COMMANDS = frozenset({c.BeginRotation})

    @initialize(grade=st.sampled_from((Grade.PQC, Grade.QKD_PQC)), prefer_qkd=st.booleans())
    def begin(self, grade, prefer_qkd):
        self.world = WatchedWorld.begin(grade, prefer_qkd=prefer_qkd)
        self.late = []
        self.backup = save(self.world)

    def do(self, command):
        self.world.do(c.AdvanceTime(), 0)
        before = digest(self.world.state)
        if self.world.do(command, 0).code:
            assert digest(self.world.state) == before

    @rule(later_ms=st.sampled_from((1, LEAD_MS // 2, LEAD_MS, PERIOD_MS - LEAD_MS)), is_led=st.booleans())
    def wait(self, later_ms, is_led):
        if is_led:
            self.world.run(later_ms)
        else:
            self.world.do(c.AdvanceTime(), later_ms)

    @rule(is_late=st.booleans())
    def lead(self, is_late):
        if command := self.world.propose():
            self.late.append(command)
            if not is_late:
                self.do(command)

    @rule(data=st.data())
    @precondition(lambda self: self.late)
    def deliver_late(self, data):
        self.do(replace(data.draw(st.sampled_from(self.late)), request=request()))

    @rule(node=st.sampled_from(NODES))
    def confirm(self, node):
        self.world.confirm_staged([node])

    @rule()
    def request_rotation(self):
        self.do(c.BeginRotation(request(), KEY))

    @rule(immediately=st.booleans())
    def rotate(self, immediately):
        key = self.world.key
        options = {"immediately": True} if immediately else {}
        if key.staged:
            self.do(c.ActivateVersion(request(), KEY, key.staged, key.primary, **options))
        else:
            self.do(c.RotateKey(request(), KEY, key.primary, self.world.make_version(), **options))

    @rule(data=st.data())
    def operate(self, data):
        key = self.world.key
        staged = (request(), KEY, key.staged)
        primary = (request(), KEY, key.primary)
        commands = [
            c.StageVersion(request(), KEY, self.world.make_version(), NODES),
            c.ValidateVersion(*staged),
            c.AbortVersion(*staged, ""),
            c.RejectVersion(KEY, key.staged, "node-3", ""),
            c.CompromiseVersion(*staged, ""),
            c.CompromiseVersion(*primary, ""),
            c.DeactivateVersion(*primary),
            c.DisableVersion(*primary),
            c.EnableVersion(*primary),
            (c.EnableKey if key.disabled else c.DisableKey)(request(), KEY),
        ]
        self.do(data.draw(st.sampled_from(commands)))

    @rule(
        lead_ms=st.sampled_from((None, 0, LEAD_MS, 2 * LEAD_MS)), period_ms=st.sampled_from((None, 0, PERIOD_MS))
    )
    def configure(self, lead_ms, period_ms):
        self.do(c.UpdateKey(request(), KEY, c.KeyChanges(lead_time_ms=lead_ms, rotation_period_ms=period_ms)))

    @rule(grade=st.sampled_from((Grade.PQC, Grade.QKD_PQC)))
    def replace_root(self, grade):
        self.world.root(self.world.state.active_epoch + 1, grade)

    @rule()
    def restart_and_back_up(self):
        self.backup, self.world.state = self.world.state, save(self.world)

    @invariant()
    def the_next_step_is_planned_once(self):
        assert_planned(self.world.state)

    def teardown(self):
        """The key goes on rotating, here and after a restore, unless an operator has stopped that."""
        if not hasattr(self, "world"):
            return
        restored, findings = catch_up(self.backup, self.world)
        assert not [each for each in findings.unapplied if " by " in each.text]
        assert_planned(restored)
        for world in (self.world, LeadTimeWorld(restored, self.world.time_ms)):
            key = world.key
            is_in_use = not key.disabled and world.state.versions[KEY, key.primary].state is VersionState.ACTIVE
            is_blocked = key.staged and not key.staged_automatically
            if is_in_use and not is_blocked and (key.rotation_period_ms or key.requested_ms):
                world.run(PERIOD_MS + LEAD_MS)
                assert world.key.primary > key.primary


def assert_planned(state):
    key = state.keys[KEY]
    rotation_ms, step_ms = plan_rotation(state, key)
    scheduled = [due[0] for due in state.due if due[1] == "rotate"]
    assert key.next_rotation_ms == rotation_ms
    assert [*scheduled, *state.rotation_due.values()] == ([step_ms] if step_ms else [])
