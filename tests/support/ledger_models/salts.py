"""SaltVersions, rewraps, imports and destructions in any order, against a model."""

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec.structs import replace

from ledgers.ledger_machine import LedgerMachine
from ledgers.ledger_world import NODES, LedgerWorld, request
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.salt import WRAPPED_SALT_BYTES, is_salted
from qkms_node.keys.origin import Format, Origin
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.members.cluster_version import RELEASE_0_5

KEY = "payments"
SALT = b"s" * WRAPPED_SALT_BYTES
SALTED = b"\x01" + bytes(16)


def wrap(epoch, salt=b""):
    return f"{epoch:06}{len(salt):06}material".encode() + salt


def importing(**more):
    asked = request()
    origin = Origin(Format.VAULT, hmac_key=b"unsalted")
    key = c.CreateKey(asked, KEY, "AES_256_GCM", 0, 30_000, {}, None, transit=TransitRecord())
    versions = tuple(c.ImportedVersion(n, wrap(1), b"check", origin=origin) for n in (1, 2))
    return c.ImportKey(asked, key, 1, versions, NODES, c.WhenPresent.MERGE, **more)


def imported():
    world = LedgerWorld()
    world.root(1, Grade.PQC)
    world.do(c.RaiseVersion(RELEASE_0_5))
    assert world.do(importing()).changed
    return world


def salting(version):
    item = c.SaltedVersion(KEY, version.version, version.wrapped[:12], wrap(version.epoch, SALT), SALTED, b"new")
    return c.SaltVersions((item,), ())


class SaltsInAnyOrder(LedgerMachine):
    """Leaders act on any earlier form of a version. The model: its present form."""

    COMMANDS = frozenset({c.SaltVersions, c.RewrapVersions})

    def __init__(self):
        super().__init__()
        self.forms = [self.world.state.versions[KEY, 1]]

    def beginning(self):
        return imported()

    @rule()
    @precondition(lambda self: self.world.state.active_epoch < 4)
    def rotate_root(self):
        self.world.root(self.world.state.active_epoch + 1, Grade.PQC)
        self.twin = self.world.state
        self.restart_from_a_snapshot()

    @rule(data=st.data())
    def salt(self, data):
        seen = data.draw(st.sampled_from([form for form in self.forms if not is_salted(form.check_value)]))
        is_current = seen == self.forms[-1]
        self.do(salting(seen), "" if is_current else "PROPOSAL_STALE")
        if is_current:
            salted = replace(seen, wrapped=wrap(seen.epoch, SALT), check_value=SALTED)
            self.forms.append(salted.with_hmac_key(b"new"))

    @rule(data=st.data())
    def rewrap(self, data):
        seen = data.draw(st.sampled_from(self.forms))
        epoch = self.world.state.active_epoch
        wrapped = wrap(epoch, SALT if is_salted(seen.check_value) else b"")
        moves = seen == self.forms[-1] and seen.epoch != epoch
        self.do(c.RewrapVersions(epoch, (c.Rewrapped(KEY, 1, seen.epoch, wrapped),)), changes=moves)
        if moves:
            self.forms.append(replace(seen, epoch=epoch, wrapped=wrapped))

    @invariant()
    def the_model_agrees(self):
        version = self.world.state.versions[KEY, 1]
        assert version == self.forms[-1]
        assert self.world.state.versions.counts["unsalted"][True] == 2 - is_salted(version.check_value)
