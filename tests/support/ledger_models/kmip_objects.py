"""The names and the index of KMIP objects agree with a model, whatever proposers knew when they proposed."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import new, request
from qkms_node.ledger import commands as c
from qkms_node.ledger.kmip.labels import AES_256, read_name
from qkms_node.ledger.kmip.objects import list_holders
from qkms_node.ledger.kmip.records import KmipRecord, Name

NAMES = st.sets(st.sampled_from("abc"), max_size=2).map(sorted)
GROUP = bytes.fromhex("4200560700000001") + b"g".ljust(8, b"\0")


def build_record(names, **more):
    return KmipRecord(AES_256, tuple(map(Name, names)), **more)


def creation(uid, record, checked, principal="alice"):
    asked = request(principal=principal)
    return c.CreateKey(asked, uid, "AES_256_GCM", 0, 30_000, {}, new(1), kmip=record, names_checked=checked)


class ObjectsInAnyOrder(LedgerMachine):
    """The model: the names of each object, when it last changed, and which are in the group or destroyed."""

    COMMANDS = frozenset({c.CreateKey, c.ChangeObject, c.DisableVersion, c.DestroyVersion})

    def __init__(self):
        super().__init__()
        self.names = {}
        self.changed = {}
        self.grouped = set()
        self.destroyed = set()

    def judge(self, names, checked):
        live = self.names.keys() - self.destroyed
        unseen = any(self.changed[uid] > checked and set(names) & set(self.names[uid]) for uid in live)
        return "KEY_EXISTS" if unseen else ""

    def pick(self, data):
        return data.draw(st.sampled_from(sorted(self.names)))

    @rule(names=NAMES, behind=st.integers(0, 3), replaces=st.booleans(), data=st.data())
    def create(self, names, behind, replaces, data):
        uid = f"kmip-{len(self.names)}"
        checked = self.world.state.revision - behind
        old = self.pick(data) if replaces and self.names else ""
        outcome = self.do(creation(uid, build_record(names, replaces=old), checked), self.judge(names, checked))
        for each, held in ((uid, names), (old, [])) if outcome.changed else ():
            if each:
                self.names[each] = held
                self.changed[each] = outcome.revision

    @precondition(lambda self: self.names)
    @rule(names=NAMES, behind=st.integers(0, 3), grouped=st.booleans(), stale=st.booleans(), data=st.data())
    def change(self, names, behind, grouped, stale, data):
        uid = self.pick(data)
        checked = self.world.state.revision - behind
        record = build_record(names, attributes=(GROUP,) * grouped)
        refusal = "ETAG_MISMATCH" if stale else self.judge(set(names) - set(self.names[uid]), checked)
        outcome = self.do(c.ChangeObject(request(), uid, record, self.changed[uid] - stale, checked), refusal)
        if outcome.changed:
            self.names[uid] = names
            self.changed[uid] = outcome.revision
            self.grouped = self.grouped - {uid} | ({uid} if grouped else set())

    @precondition(lambda self: self.names)
    @rule(data=st.data())
    def destroy(self, data):
        if (uid := self.pick(data)) in self.destroyed:
            self.do(c.DisableVersion(request(), uid, 1), "ILLEGAL_TRANSITION")
            return
        self.do(c.DestroyVersion(request(), uid, 1, 10**9), "VERSION_IS_PRIMARY")
        self.do(c.DisableVersion(request(), uid, 1))
        self.changed[uid] = self.do(c.DestroyVersion(request(), uid, 1, 10**9)).revision
        self.destroyed.add(uid)

    @invariant()
    def the_index_agrees(self):
        state = self.world.state
        assert set(state.keys.objects.find([])) == set(self.names)
        assert set(state.keys.objects.find([b"g"])) == self.grouped
        for name in "abc":
            expected = {uid for uid, names in self.names.items() if name in names}
            assert set(state.keys.objects.find([name.encode()])) == expected
            assert {key.key_id for key in list_holders(state, name)} == expected
        for uid, names in self.names.items():
            assert read_name(state.keys[uid].labels) == "".join(names[:1])
