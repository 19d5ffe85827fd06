"""Opened key versions of every kind are wiped from memory, and altered versions are never returned."""

import asyncio
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import pytest
from msgspec.structs import replace

from basics.eventually import eventually
from qkms_node.access.guard import Guard
from qkms_node.api.handlers.keys import convert_key
from qkms_node.assembly.foundation import now_ms
from qkms_node.config.sections import Rule, SealSection
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import ALGORITHMS, MACS, SIGNATURES
from qkms_node.keys.errors import SecretWiped
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.hierarchy.version import CheckValueMismatch
from qkms_node.keys.secret import RootSecret, VersionSecret
from qkms_node.ledger import commands as c
from qkms_node.service.keys import lifecycle
from qkms_node.service.keys import versions as module
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.missed_versions import MissedVersions
from qkms_node.service.keys.version_factory import VersionFactory
from qkms_node.service.keys.versions import Versions
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.proposer import Proposer, require_accepted
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.work.queue import WorkQueue

QUICK = sorted(name for name in ALGORITHMS if "RSA" not in name)


def request() -> c.Request:
    return c.Request(str(uuid4()), b"f" * 32, "alice")


@dataclass
class World:
    """The services of one node, with a ledger in memory and root epoch 1."""

    store: LedgerStore
    versions: Versions
    factory: VersionFactory
    keys: Keys

    async def create(self, algorithm: str) -> str:
        key_id = f"key-{uuid4().hex[:8]}"
        await self.keys.create(c.CreateKey(request(), key_id, algorithm, 0, 30_000, {}, None))
        return key_id

    async def open(self, key_id: str, number: int = 1) -> VersionSecret:
        return self.versions.to_process(self.versions.select(key_id, number), ALGORITHMS, "test").material


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    store = LedgerStore(asyncio.get_running_loop())
    replica = LocalReplica("node-1", store)
    section = SealSection(mode="keyfile", key_file=tmp_path / "seal.key")
    roots = RootStore(tmp_path, SealFactory(section, "test", "node-1"), "test", "node-1")
    root = RootSecret(b"r" * 32)
    committed = commitment(root, "test", 1)
    await roots.store(1, committed, root)
    proposer = Proposer(replica, 5.0)
    freshness = Freshness(replica, store, 5.0)
    for command in (
        c.StageRoot(1, 0, Grade.PQC, "node-1", committed, (), ("node-1",), {}),
        c.ConfirmRoot(1, "node-1", committed),
        c.ActivateRoot(1),
    ):
        require_accepted(await proposer.submit(command))
    guard = Guard((Rule(principals=("*",), actions=("*",), keys=("*",)),))
    work = WorkQueue()
    factory = VersionFactory(store, roots, work)
    versions = Versions(store, roots, freshness, MissedVersions(store, proposer, now_ms))
    materials = Materials(store, roots, factory, proposer, freshness)
    keys = Keys(guard, store, proposer, freshness, materials)
    yield World(store, versions, factory, keys)
    versions.wipe()
    work.close()


@pytest.mark.parametrize("algorithm", QUICK)
async def test_material_of_every_kind_is_wiped_when_its_use_ends(world: World, algorithm: str) -> None:
    key_id = await world.create(algorithm)
    await world.keys.rotate(request(), key_id, 1)
    old = await world.open(key_id, 1)
    new = await world.open(key_id, 2)
    windows = [material.reveal() for material in (old, new)]
    assert all(any(window) for window in windows)
    assert await world.open(key_id, 1) is old, "opened once"

    world.versions.sweep()
    assert all(any(window) for window in windows), "usable material stays"

    await world.keys.change("keys.disable", request(), key_id, 1)
    world.versions.sweep()
    assert not any(windows[0])
    with pytest.raises(QkmsError, match="SUSPENDED") as caught:
        await world.open(key_id, 1)
    assert caught.value.code == "VERSION_DISABLED"

    await world.keys.change("keys.enable", request(), key_id, 1)
    window = (await world.open(key_id, 1)).reveal()
    assert any(window)
    await world.keys.destroy(request(), key_id, 1, grace_ms=0)
    world.versions.sweep()
    assert not any(window)
    assert any(windows[1])

    world.versions.wipe()
    assert not any(windows[1])


async def test_the_cache_is_bounded_and_evicted_material_is_wiped(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CACHED_VERSIONS", 2)
    names = [await world.create(algorithm) for algorithm in ("AES_256_GCM", "ED25519", "HMAC_SHA512")]
    first, second = [(await world.open(name)).reveal() for name in names[:2]]
    await world.open(names[0])
    await world.open(names[2])
    assert any(first), "the most recently used version is kept"
    assert not any(second)


@pytest.mark.parametrize("algorithm", ["ED25519", "ML_KEM_768", "X25519MLKEM768"])
async def test_a_replaced_public_key_is_not_returned(world: World, algorithm: str) -> None:
    mine = await world.create(algorithm)
    other = await world.create(algorithm)
    with world.store.view() as state:
        true = state.versions[mine, 1]
        state.versions[mine, 1] = replace(true, public_key=state.versions[other, 1].public_key)
    with pytest.raises(CheckValueMismatch):
        await world.open(mine)
    with world.store.view() as state:
        state.versions[mine, 1] = true
    await world.open(mine)


async def test_a_destroyed_version_keeps_nothing_of_its_key(world: World) -> None:
    key_id = await world.create("ED25519")
    await world.keys.rotate(request(), key_id, 1)
    await world.keys.destroy(request(), key_id, 1, grace_ms=0)
    await world.keys.rotate(request(), key_id, 2)
    with world.store.view() as state:
        gone, there = state.versions[key_id, 1], state.versions[key_id, 2]
    assert (gone.wrapped, gone.check_value, gone.public_key) == (b"", b"", b"")
    assert there.public_key


async def test_the_algorithm_is_checked_before_the_version(world: World) -> None:
    key_id = await world.create("ED25519")
    await world.keys.change("keys.disable", request(), key_id, 1)
    with pytest.raises(QkmsError) as caught:
        world.versions.to_protect(world.versions.select(key_id), MACS, "mac")
    assert caught.value.code == "ALGORITHM_UNSUITABLE"
    assert caught.value.metadata == {
        "algorithm": "ED25519",
        "operation": "mac",
        "operations": "sign, verify, get public key",
    }
    with pytest.raises(QkmsError) as caught:
        world.versions.to_protect(world.versions.select(key_id), SIGNATURES, "sign")
    assert caught.value.code == "VERSION_DISABLED"


async def test_a_key_generated_for_a_cancelled_call_is_used_by_the_next(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    scheme = ALGORITHMS["RSA_3072_PSS_SHA256"]
    drawn = 0
    draw = scheme.draw
    begun = threading.Event()
    cancelled = threading.Event()

    def counted(random: object) -> VersionSecret:
        nonlocal drawn
        drawn += 1
        begun.set()
        cancelled.wait(20)  # now and then the primes are found at once
        return draw(random)

    monkeypatch.setattr(scheme, "draw", counted)
    left = asyncio.create_task(world.factory.generate("alice", "payments", 1, "RSA_3072_PSS_SHA256"))
    assert await asyncio.to_thread(begun.wait, 20)
    left.cancel()
    with pytest.raises(asyncio.CancelledError):
        await left
    cancelled.set()
    await eventually(lambda: asyncio.sleep(0, world.factory._generated[scheme]))
    new = await world.factory.generate("alice", "payments", 1, "RSA_3072_PSS_SHA256")
    assert (new.version, drawn) == (1, 1)
    assert new.public_key
    await world.factory.generate("alice", "payments", 2, "RSA_3072_PSS_SHA256")
    assert drawn == 2, "a generated key is used once"


async def test_an_unused_generated_key_is_wiped_at_the_end(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    scheme = ALGORITHMS["RSA_3072_PSS_SHA256"]
    made = list[VersionSecret]()
    draw = scheme.draw
    begun = threading.Event()
    cancelled = threading.Event()

    def kept(random: object) -> VersionSecret:
        begun.set()
        cancelled.wait(20)
        made.append(draw(random))
        return made[0]

    monkeypatch.setattr(scheme, "draw", kept)
    left = asyncio.create_task(world.factory.generate("alice", "payments", 1, "RSA_3072_PSS_SHA256"))
    assert await asyncio.to_thread(begun.wait, 20)
    left.cancel()
    with pytest.raises(asyncio.CancelledError):
        await left
    cancelled.set()
    await eventually(lambda: asyncio.sleep(0, world.factory._generated[scheme]))
    world.factory.wipe()
    with pytest.raises(SecretWiped):
        made[0].reveal()


async def test_a_cached_version_ends_when_a_snapshot_disables_its_key(
    world: World,
) -> None:
    """As on a node that was cut off for long. No command need follow the snapshot for a while."""
    key_id = await world.create("AES_256_GCM")
    await world.open(key_id)

    ahead = LedgerStore(asyncio.get_running_loop())
    ahead.restore(world.store.snapshot())()
    ahead.apply(100, 1, c.encode_command(c.DisableKey(request(), key_id)))
    world.store.restore(ahead.snapshot())()
    with pytest.raises(QkmsError, match="disabled"):
        await world.open(key_id)


async def test_the_response_to_a_rotation_does_not_scan_the_versions(world: World, monkeypatch) -> None:
    """Otherwise each rotation of a key would cost more than the one before."""
    key_id = await world.create("AES_256_GCM")
    monkeypatch.setattr(lifecycle, "lacks_imports", lambda *_: pytest.fail("the versions were scanned"))
    outcome = await world.keys.rotate(request(), key_id, 1)
    assert convert_key(world.keys, outcome).primary_version == 2
