"""Random calls on a native key, a key of Vault's API and a KMIP object, against the invariants of `key_model`.

Removals go through their use cases, because those decide who may remove a guarded key.
"""

import itertools
import random
from contextlib import nullcontext, suppress

import pytest
from msgspec.structs import replace

from ledgers.key_model import DECRYPTING, SeenKey, SeenVersion, Step, find_broken
from ledgers.ledger_world import NODES, request, seeded
from qkms_node.access.guard import Guard
from qkms_node.config.sections import Rule
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.keys.numbers import iterate_numbers, next_number
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.ledger.keys.usage import Use, version_for
from qkms_node.ledger.kmip.labels import AES_256
from qkms_node.ledger.kmip.records import KmipRecord, Restrictions
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_4, cluster_version
from qkms_node.ledger.state import Refusal
from qkms_node.ledger.store.references import missing_record
from qkms_node.service.keys.deletion import Deletion
from qkms_node.service.keys.key_imports import KeyImports
from qkms_node.service.keys.mounts import Mounts
from qkms_node.service.kmip.objects import read_object
from qkms_node.service.kmip.states import compute_state
from qkms_node.service.ledger.proposer import require_accepted

GRACE_MS = 1_000
STEPS = 50
SEEDS = 45
KINDS = {
    "native": {},
    "team:vault": {"transit": TransitRecord(), "deletion_protection": True},
    "kmip-a": {"kmip": KmipRecord(AES_256, restrictions=Restrictions(activate_s=1))},
}
RULES = (Rule(("*",), ("*",), keys=("*",)), Rule(("limited",), ("keys.update",), effect="deny"))
DEMANDS = {"required_grade": 2, "refuse_relays": True, "max_qber": 0.05, "required_context": ("tenant",)}
NEED_VERSION_12 = {
    "an object gets no other version",
    "an object in use is not destroyed",
    "no minimum excludes an object",
    "a compromise outlasts a restore",
    "a compromise outlasts a recover",
    "a restore enables no key",
    "a restore enables no version",
    "a restore drops no demand",
    "a minimum names a version",
}
"""What the ledger of 0.3.0 allows, so that it must be allowed until every node is upgraded."""


class Walk:
    """A ledger with one key, and the calls on it. It also serves the use cases as store and proposer."""

    def __init__(self, seed, name):
        self.random = random.Random(seed)
        self.name = name
        self.world = seeded()
        self.state = self.world.state
        self.serials = itertools.count(1)
        self.materials = {}
        self.backups = []
        self.principal = "admin"
        guard = Guard(RULES, view=self.view)
        self.deletion = Deletion(guard, self, self, self, GRACE_MS)
        self.mounts = Mounts(guard, self, self, self, self.deletion)
        self.imports = KeyImports(guard, None, self, self, None, None, None)
        self.world.do(c.RaiseVersion(RELEASE_0_3))

    def view(self):
        return nullcontext(self.state)

    async def ensure(self, _):
        pass

    async def submit(self, command):
        return self.world.do(command)

    async def execute(self, command):
        return require_accepted(self.world.do(command))

    # Observation.

    def observe(self):
        return {int(key.labels["serial"]): self.see(key) for key in self.state.keys.values()}

    def see(self, key):
        is_guarded = key.transit and not key.transit.pinned
        return SeenKey(
            self.name,
            not key.delete_ms,
            "open" if not key.deletion_protection else "guarded" if is_guarded else "locked",
            key.disabled,
            frozenset(name for name in DEMANDS if getattr(key, name)),
            (key.min_decrypt, key.min_encrypt, key.transit.min_available if key.transit else 0),
            {number: self.see_version(key, number) for number in iterate_numbers(self.state, key.key_id)},
            compute_state(read_object(self.state, key), 2).name if key.kmip else "",
        )

    def see_version(self, key, number):
        version = self.state.versions[key.key_id, number]
        material = self.materials.setdefault((key.labels["serial"], number), version.check_value.decode())
        uses = [self.allows(key, number, use) for use in (Use.PROTECT, Use.EXPORT)]
        is_revoked = number in (key.revoked or ())
        return SeenVersion(material, version.state.name, bool(version.compromise_ms), is_revoked, *uses)

    def allows(self, key, number, use):
        try:
            return bool(version_for(self.state, key.key_id, number, use))
        except Refusal:
            return False

    # Calls.

    def request(self):
        return request(principal=self.principal)

    def send(self, kind, *arguments):
        return self.world.do(kind(self.request(), self.name, *arguments))

    def generate(self):
        return c.NewVersion(next_number(self.state, self.name), 1, b"wrapped", b"secret-%d" % next(self.serials))

    def build_creation(self, new, **settings):
        labels = {"serial": str(next(self.serials))}
        return c.CreateKey(self.request(), self.name, "AES_256_GCM", 0, 0, labels, new, **settings)

    def choose_version(self):
        return self.random.choice(list(iterate_numbers(self.state, self.name)) or [1])

    def choose_minimum(self):
        """Also as a script that counts back from the latest version."""
        counted = max(0, self.state.key(self.name).primary - self.random.randrange(3))
        return self.random.choice((counted, self.choose_version()))

    def choose_deleted(self):
        return self.random.choice([key.delete_ms for key in self.state.keys.values() if key.delete_ms] or [1])

    async def create(self):
        self.world.do(c.EnableMount(self.request(), "team", {}))
        self.world.do(self.build_creation(self.generate(), **KINDS[self.name]))

    async def rotate(self):
        self.send(c.RotateKey, self.state.key(self.name).primary, self.generate())

    async def skip_numbers(self):
        self.world.do(c.StartHistory(self.request(), "node-1", HistoryCause.LOSS_ACCEPTED, self.world.time_ms))
        await self.rotate()

    async def compromise(self):
        self.send(c.CompromiseVersion, self.choose_version(), "leaked")

    async def change_version(self):
        kinds = c.DisableVersion, c.EnableVersion, c.DeactivateVersion, c.RestoreVersion
        self.send(self.random.choice(kinds), self.choose_version())

    async def destroy(self):
        self.send(c.DestroyVersion, self.choose_version(), GRACE_MS)

    async def switch(self):
        self.send(self.random.choice((c.DisableKey, c.EnableKey, c.EnableKey, c.DeleteKey)))

    async def protect(self):
        kind = self.random.choice((c.UpdateKey, c.ConfigureKey))
        self.send(kind, c.KeyChanges(deletion_protection=self.random.random() < 0.4))

    async def demand(self):
        name, value = self.random.choice(list(DEMANDS.items()))
        lifted = {name: type(value)() for name, value in DEMANDS.items()}
        self.send(c.UpdateKey, c.KeyChanges(**self.random.choice(({name: value}, lifted, lifted))))

    async def set_minimum(self):
        minimum = self.choose_minimum()
        kind = self.random.choice((c.UpdateKey, c.ConfigureKey))
        self.send(kind, c.KeyChanges(min_decrypt=minimum, min_encrypt=minimum))

    async def trim(self):
        self.send(c.TrimKey, self.choose_minimum(), GRACE_MS)

    async def back_up(self):
        version_for(self.state, self.name, None, Use.PROTECT)
        records = [self.state.versions[self.name, number] for number in iterate_numbers(self.state, self.name)]
        self.backups.append(
            tuple(
                c.ImportedVersion(each.version, b"wrapped", each.check_value, create_ms=each.create_ms)
                for each in records
                if each.state.name in DECRYPTING
            )
        )

    async def restore(self):
        when = self.random.choice((c.WhenPresent.REPLACE,) * 3 + (c.WhenPresent.REFUSE, c.WhenPresent.MERGE))
        self.imports.authorize(self.principal, self.name, when)
        key = self.build_creation(None, transit=TransitRecord(), deletion_protection=self.random.random() < 0.5)
        command = c.ImportKey(self.request(), key, 1, self.random.choice(self.backups), NODES, when)
        self.world.do(replace(command, grace_ms=GRACE_MS))

    async def discard(self):
        await self.deletion.discard(self.request(), self.name)

    async def disable_mount(self):
        await self.mounts.disable(self.request(), "team")

    async def recover(self):
        await self.deletion.recover(self.request(), self.name, self.choose_deleted())

    async def purge(self):
        await self.deletion.purge(self.request(), self.name, self.choose_deleted())

    async def wait(self):
        self.world.do(c.AdvanceTime(), self.random.choice((1, GRACE_MS)))

    async def run(self, upgrade_at):
        """Yields each broken promise, with the cluster version at that time."""
        await self.create()
        await self.back_up()
        actions = [self.rotate, self.compromise, self.change_version, self.destroy, self.switch, self.protect]
        actions += [self.skip_numbers, self.demand, self.set_minimum, self.trim, self.back_up, self.restore]
        actions += [self.create, self.discard, self.disable_mount, self.recover, self.purge, self.wait]
        actions += [self.restore, self.recover] * 2 * (self.name == "team:vault")
        before = self.observe()
        for place in range(STEPS):
            if place == upgrade_at:
                self.world.do(c.RaiseVersion(RELEASE_0_4))
            action, self.principal = self.random.choice(actions), self.random.choice(("admin", "limited"))
            with suppress(QkmsError, Refusal):
                await action()
            after = self.observe()
            for promise in find_broken(Step(action.__name__, self.principal == "admin", before, after)):
                yield promise, cluster_version(self.state)
            before = after
        assert not missing_record(self.state)


async def find_all_broken(seeds, upgrade_at):
    """For each broken promise and cluster version, the first walk that breaks it."""
    broken = {}
    for seed, name in itertools.product(range(seeds), KINDS):
        async for found in Walk(seed, name).run(upgrade_at):
            broken.setdefault(found, (seed, name))
    return broken


@pytest.mark.parametrize(
    ("seeds", "upgrade_at"),
    [
        (3, 0),
        (3, STEPS // 3),
        pytest.param(SEEDS, 0, marks=pytest.mark.slow),
        pytest.param(10 * SEEDS, STEPS // 3, marks=pytest.mark.soak),
    ],
)
async def test_every_promise_holds_from_cluster_version_12_on(seeds, upgrade_at):
    broken = await find_all_broken(seeds, upgrade_at)
    assert {found: walk for found, walk in broken.items() if found[1] >= RELEASE_0_4} == {}


@pytest.mark.slow
async def test_cluster_version_11_breaks_only_what_needs_the_new_ledger():
    """This also shows that the walks reach every case that the ledger refuses."""
    assert {promise for promise, _ in await find_all_broken(SEEDS, None)} == NEED_VERSION_12
