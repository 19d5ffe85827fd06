"""Recoveries of versions from a backup in any order, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec.structs import replace

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.records import VersionState as S
from qkms_node.ledger.store.references import missing_record

KEY = "payments"


def begin(versions, cluster_version=12):
    world = seeded()
    world.do(c.RaiseVersion(cluster_version))
    world.create()
    for primary in range(1, versions):
        world.rotate(primary)
    return world


def recovery(backup, *numbers, epoch=1, replaces=True):
    versions = tuple(backup.versions[KEY, number] for number in numbers)
    return c.RecoverVersions(request(), backup.keys[KEY], epoch, versions, (), replaces)


class RecoveriesInAnyOrder(LedgerMachine):
    """The backup has versions 1 to 6, of which 2 is compromised. The cluster's copy ends at 3."""

    COMMANDS = frozenset(
        {c.RecoverVersions, c.RotateKey, c.CompromiseVersion, c.DisableVersion, c.DestroyVersion, c.DeleteKey}
    )

    def beginning(self):
        other = begin(6)
        other.do(c.CompromiseVersion(request(), KEY, 2, "stolen"))
        self.backup = other.state
        self.primary = 3
        self.held = {1, 2, 3}
        self.destroyed = set()
        self.marked = set()
        self.foreign = set()
        self.is_deleted = False
        self.recovered = set()
        self.highest = 3
        return begin(3)

    @rule(numbers=st.sets(st.integers(1, 6), min_size=1, max_size=3), replaces=st.booleans())
    def recover(self, numbers, replaces):
        refusals = ["KEY_DELETED"] if self.is_deleted and not replaces else []
        for number in sorted(numbers):
            refusals += ["KEY_EXISTS"] * (number in self.foreign)
            refusals += ["VERSION_DESTROYED"] * (number in self.destroyed and not replaces)
        added = numbers - self.held
        command = recovery(self.backup, *sorted(numbers), replaces=replaces)
        if self.do(command, (*refusals, "")[0], changes=bool(added)).changed:
            if self.is_deleted:
                self.primary = max(added)
                self.is_deleted = False
                self.highest = max(self.highest, 6)
                assert self.world.state.keys[KEY].disabled
            self.held = self.held | added
            self.destroyed = self.destroyed - added
            self.recovered = self.recovered | added
            self.marked |= added & {2}
            self.highest = max(self.highest, *added)

    @rule()
    @precondition(lambda self: not self.is_deleted and not self.world.state.keys[KEY].disabled)
    def rotate(self):
        self.pass_time(100)
        number = next_number(self.world.state, KEY)
        assert number == self.highest + 1
        self.do(c.RotateKey(request(), KEY, self.primary, replace(new(number), check_value=b"own")))
        self.primary = self.highest = number
        self.held.add(number)
        self.foreign.add(number)

    @rule(data=st.data())
    @precondition(lambda self: self.held - self.marked)
    def compromise(self, data):
        number = data.draw(st.sampled_from(sorted(self.held - self.marked)))
        self.do(c.CompromiseVersion(request(), KEY, number, "leaked"))
        self.marked.add(number)

    @rule(data=st.data(), deletes=st.booleans())
    @precondition(lambda self: self.held)
    def destroy(self, data, deletes):
        for number in sorted(self.held) if deletes else [data.draw(st.sampled_from(sorted(self.held)))]:
            if self.world.state.versions[KEY, number].state is S.ACTIVE:
                self.do(c.DisableVersion(request(), KEY, number))
            self.do(c.DestroyVersion(request(), KEY, number, 0))
            self.pass_time(1)
            self.held.remove(number)
            self.destroyed.add(number)
        if deletes:
            self.do(c.DeleteKey(request(), KEY))
            self.is_deleted = True
            self.destroyed = set()
            self.marked = set()
            self.foreign = set()

    @invariant()
    def matches(self):
        state = self.world.state
        assert not missing_record(state)
        listed = {number: state.versions[KEY, number] for number in iterate_numbers(state, KEY)}
        assert len(listed) == len(state.versions)
        assert {number for number, each in listed.items() if each.wrapped} == self.held
        assert {number for number, each in listed.items() if each.compromise_ms} == self.marked
        if not self.is_deleted:
            assert state.keys[KEY].primary == self.primary
            assert self.primary not in self.recovered or state.keys[KEY].deactivate_ms
