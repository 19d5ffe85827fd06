"""The erasure of a whole key, among other changes of it, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.store.references import missing_record

KEY = "payments"


class ErasuresInAnyOrder(LedgerMachine):
    """The key has a disabled, an active and a staged version, which only its erasure may change."""

    COMMANDS = frozenset({c.EraseKey, c.RestoreKey, c.EnableKey, c.UpdateKey})

    def beginning(self):
        world = seeded()
        world.do(c.RaiseVersion(22))
        world.create()
        world.rotate(1)
        world.do(c.DisableVersion(request(), KEY, 1))
        world.stage_version()
        self.versions = dict(world.state.versions.items())
        self.due_ms = self.grace_ms = 0
        self.is_disabled = self.is_protected = self.is_erased = False
        return world

    def refuse_change(self):
        return "KEY_DELETED" if self.is_erased else "ILLEGAL_TRANSITION" if self.due_ms else ""

    @rule(grace_ms=st.sampled_from((10, 1000)), is_chosen=st.booleans())
    def erase(self, grace_ms, is_chosen):
        command = c.EraseKey(request(), KEY, grace_ms, is_chosen)
        if self.is_erased or self.due_ms:
            differs = not self.is_erased and is_chosen and grace_ms != self.grace_ms
            self.do(command, "ILLEGAL_TRANSITION" * differs, changes=False)
        elif self.do(command, "DELETION_PROTECTED" * self.is_protected).changed:
            self.due_ms = self.world.time_ms + grace_ms
            self.grace_ms = grace_ms
            self.is_disabled = True

    @rule()
    def restore(self):
        refusal = "KEY_DELETED" if self.is_erased else "" if self.due_ms else "ILLEGAL_TRANSITION"
        self.do(c.RestoreKey(request(), KEY), refusal)
        self.due_ms = 0

    @rule()
    def enable(self):
        if self.do(c.EnableKey(request(), KEY), self.refuse_change(), changes=self.is_disabled).changed:
            self.is_disabled = False

    @rule()
    def switch_protection(self):
        changes = c.KeyChanges(deletion_protection=not self.is_protected)
        self.is_protected ^= self.do(c.UpdateKey(request(), KEY, changes), self.refuse_change()).changed

    @rule(later_ms=st.sampled_from((1, 9, 500)))
    @precondition(lambda self: not self.is_erased)
    def wait(self, later_ms):
        self.is_erased = self.pass_time(later_ms) >= self.due_ms > 0

    @invariant()
    def matches(self):
        state = self.world.state
        assert not missing_record(state)
        assert (KEY in state.tombstones) is self.is_erased
        if self.is_erased:
            assert not any(map(len, (state.keys, state.versions, state.graces, state.suspensions)))
        else:
            assert dict(state.versions.items()) == self.versions
            assert state.keys[KEY].disabled is self.is_disabled
            assert (state.keys[KEY].purge_ms or 0) == self.due_ms
