"""Vault's commands on keys and mounts in any order, against a model of the names and of what can be recovered."""

from dataclasses import dataclass, field

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec.structs import replace

from ledgers.ledger_machine import ANY_TIME, LedgerMachine
from ledgers.ledger_world import new, request, seeded
from qkms_node.ledger import commands as c
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import TransitRecord, VersionState
from qkms_node.ledger.members.cluster_version import INTEGRATIONS, RELEASE_0_13, required_version
from qkms_node.ledger.store.references import missing_record

GRACE_MS = 400
LEASE_MS = 450
NAMES = st.sampled_from(("a", "team:a"))
MOUNTS = st.sampled_from(("transit", "team", "team/prod"))
NUMBERS = st.integers(0, 2)


def upgraded():
    world = seeded()
    world.do(c.RaiseVersion(INTEGRATIONS))
    return world


def creation(key_id, algorithm="AES_256_GCM", **settings):
    settings = {"transit": TransitRecord(), **settings}
    return c.CreateKey(request(), key_id, algorithm, 0, 30_000, {}, new(1), **settings)


@dataclass
class Key:
    """`serial` tells keys of one name apart. `erasures`: when trimmed versions are erased."""

    serial: int
    protected: bool = True
    pinned: bool = False
    exportable: bool = False
    latest: int = 2
    minimum: int = 0
    available: int = 0
    chain: str = ""
    is_leased: bool = False
    last_lease_ms: int = 0
    erasures: dict[int, int] = field(default_factory=dict)


class TransitInAnyOrder(LedgerMachine):
    COMMANDS = frozenset(
        {
            *(c.CreateKey, c.RotateKey, c.UpdateKey, c.ConfigureKey, c.TrimKey, c.SetCertificateChain),
            *(c.DiscardKey, c.RecoverKey, c.PurgeKey, c.EnableMount, c.TuneMount, c.DisableMount),
        }
    )

    def __init__(self):
        super().__init__()
        self.keys = {}
        self.kept = {}
        self.mounts = {}
        self.serial = 0
        self.enable("team")
        self.create("a")
        self.discard("a", True)
        self.create("a")

    def beginning(self):
        world = upgraded()
        world.do(c.RaiseVersion(RELEASE_0_13))
        return world

    def is_held(self, name, but=None):
        return any(
            key.last_lease_ms > self.world.time_ms
            for (kept, delete_ms), (key, _) in self.kept.items()
            if kept == name and delete_ms != but
        )

    def stop_leases(self, key):
        if key.is_leased:
            key.last_lease_ms = self.world.time_ms + LEASE_MS

    def change(self, command, refusal="", *, changes=True):
        """Applies a command on a key; returns the model's key if it was accepted."""
        refusal = refusal if command.key_id in self.keys else "KEY_NOT_FOUND"
        assert isinstance(command, c.UpdateKey | c.RotateKey) or required_version(command) == INTEGRATIONS
        self.do(command, refusal, changes=changes)
        return None if refusal else self.keys[command.key_id]

    @rule(name=NAMES)
    def create(self, name):
        self.serial += 1
        command = creation(name, deletion_protection=True, rotation_period_ms=100_000 + self.serial)
        command = replace(command, max_staleness_ms=LEASE_MS)
        lacks_mount = name == "team:a" and "team" not in self.mounts
        refusal = "ACTIVATION_TOO_EARLY" if self.is_held(name) else "INVALID_FIELD" * lacks_mount
        if self.do(command, "KEY_EXISTS" if name in self.keys else refusal).changed:
            self.keys[name] = Key(self.serial)
            self.do(c.RotateKey(request(), name, 1, new(2)))

    @rule(name=NAMES)
    def rotate(self, name):
        latest = self.keys.get(name, Key(0)).latest
        if key := self.change(c.RotateKey(request(), name, latest, new(latest + 1))):
            key.latest += 1

    @rule(name=NAMES, protects=st.booleans())
    def protect(self, name, protects):
        key = self.keys.get(name, Key(0))
        command = c.UpdateKey(request(), name, c.KeyChanges(deletion_protection=protects))
        refusal = "ILLEGAL_TRANSITION" * (protects and max(key.erasures.values(), default=0) > self.world.time_ms)
        if self.change(command, refusal, changes=(key.protected, key.pinned) != (protects, protects)):
            key.protected = key.pinned = protects

    @rule(name=NAMES, allows=st.booleans())
    def allow_leases(self, name, allows):
        command = c.UpdateKey(request(), name, c.KeyChanges(allow_leases=allows))
        if key := self.change(command, changes=self.keys.get(name, Key(0)).is_leased != allows):
            if not allows:
                self.stop_leases(key)
            key.is_leased = allows

    @rule(name=NAMES, allows=st.booleans(), exportable=st.booleans(), minimum=NUMBERS)
    def configure(self, name, allows, exportable, minimum):
        key = self.keys.get(name, Key(0))
        changes = c.KeyChanges(deletion_protection=not allows, min_decrypt=minimum, min_encrypt=minimum)
        refusal = "DELETION_PROTECTED" if allows and key.pinned else "INVALID_FIELD" * (minimum < key.available)
        after = not allows, key.exportable or exportable, minimum
        command = c.ConfigureKey(request(), name, changes, exportable)
        if self.change(command, refusal, changes=after != (key.protected, key.exportable, key.minimum)):
            key.protected, key.exportable, key.minimum = after

    @rule(name=NAMES, least=NUMBERS, raises_minimum=st.booleans())
    def trim(self, name, least, raises_minimum):
        if raises_minimum:
            self.configure(name, False, False, 2)
        key = self.keys.get(name, Key(0))
        fits = max(1, key.available) <= least <= key.minimum
        refusal = "DELETION_PROTECTED" if key.pinned else "" if fits else "INVALID_FIELD"
        if self.change(c.TrimKey(request(), name, least, GRACE_MS), refusal, changes=least != key.available):
            key.available = least
            key.erasures = dict.fromkeys(range(1, least), self.world.time_ms + GRACE_MS) | key.erasures

    @rule(name=NAMES, chain=st.sampled_from("xy"), public_key=st.sampled_from((b"", b"other")))
    def certify(self, name, chain, public_key):
        command = c.SetCertificateChain(request(), name, 2, public_key, chain)
        changes = chain != self.keys.get(name, Key(0)).chain
        if key := self.change(command, "INVALID_FIELD" if public_key else "", changes=changes):
            key.chain = chain

    @rule(name=NAMES, with_mount=st.booleans())
    def discard(self, name, with_mount):
        key = self.keys.get(name, Key(0))
        refused = key.pinned or (key.protected and not with_mount)
        if self.change(c.DiscardKey(request(), name, GRACE_MS, with_mount), "DELETION_PROTECTED" * refused):
            self.stop_leases(key)
            self.kept[name, self.answered[-1][1].key.delete_ms] = (
                self.keys.pop(name),
                max(self.world.time_ms + GRACE_MS, key.last_lease_ms),
            )

    @rule(data=st.data(), recovers=st.booleans(), is_known=st.booleans(), frees_name=st.booleans())
    @precondition(lambda self: self.kept)
    def recover_or_purge(self, data, recovers, is_known, frees_name):
        name, delete_ms = data.draw(st.sampled_from(sorted(self.kept)))
        if frees_name:
            self.discard(name, True)
        command = (c.RecoverKey if recovers else c.PurgeKey)(request(), name, delete_ms if is_known else 1)
        refusal = "KEY_NOT_FOUND" if not is_known else "KEY_EXISTS" * (recovers and name in self.keys)
        is_leased = self.kept[name, delete_ms][0].last_lease_ms > self.world.time_ms
        is_early = self.is_held(name, but=delete_ms) if recovers else is_leased
        if self.do(command, refusal or "ACTIVATION_TOO_EARLY" * is_early).changed:
            key, _ = self.kept.pop((name, delete_ms))
            self.keys |= {name: key} if recovers else {}

    @rule(later_ms=ANY_TIME)
    def wait(self, later_ms):
        now_ms = self.pass_time(later_ms)
        self.kept = {place: kept for place, kept in self.kept.items() if kept[1] > now_ms}

    @rule(path=MOUNTS)
    def enable(self, path):
        enabled = {other for other, (is_enabled, _) in self.mounts.items() if is_enabled}
        refusal = "INVALID_FIELD" * (path != "transit" and bool(enabled - {"transit"}))
        if self.do(c.EnableMount(request(), path, {}), refusal, changes=path not in enabled).changed:
            self.mounts[path] = True, self.mounts.get(path, (False, False))[1]

    @rule(path=MOUNTS, disables=st.booleans())
    def tune(self, path, disables):
        exists = path == "transit" or path in self.mounts or f"{path}:a" in self.keys
        is_enabled, was = self.mounts.get(path, (False, False))
        command = c.TuneMount(request(), path, {}, disables)
        if self.do(command, "" if exists else "INVALID_FIELD", changes=was != disables).changed:
            self.mounts[path] = is_enabled, disables

    @rule(path=MOUNTS)
    def disable(self, path):
        refusal = "KEY_EXISTS" * (f"{path}:a" in self.keys)
        if self.do(c.DisableMount(request(), path), refusal, changes=path in self.mounts).changed:
            del self.mounts[path]

    @rule()
    def disable_a_mount_in_use(self):
        """Separate steps reach this refusal too rarely."""
        self.create("team:a")
        self.disable("team")

    @invariant()
    def agrees_with_the_model(self):
        state = self.world.state
        expected = self.keys | {f"{name}~{time_ms}": key for (name, time_ms), (key, _) in self.kept.items()}
        assert set(state.keys) == expected.keys()
        for key_id, key in expected.items():
            record = state.keys[key_id]
            assert record.rotation_period_ms == 100_000 + key.serial
            assert bool(record.next_rotation_ms) == (key_id in self.keys)
            assert (record.primary, record.exportable) == (key.latest, key.exportable)
            assert list(iterate_numbers(state, key_id)) == list(range(1, key.latest + 1))
            for number, due_ms in key.erasures.items():
                waits = due_ms > state.time_ms
                ended = VersionState.DESTROY_SCHEDULED if waits else VersionState.DESTROYED
                assert state.versions[key_id, number].state is ended
        assert dict(state.chains.items()) == {(name, 2): key.chain for name, key in expected.items() if key.chain}
        assert {name for _, _, name, _ in state.due} - {""} == expected.keys()
        assert {path: (each.is_enabled, each.disable_upsert) for path, each in state.mounts.items()} == self.mounts
        assert not missing_record(state)
