"""A lagging node meets a ciphertext under a version it does not know as active: it catches up, or refuses."""

import asyncio
from pathlib import Path

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ledgers.ledger_world import NODES, request
from qkms_node.access.guard import Guard
from qkms_node.assembly.foundation import now_ms
from qkms_node.audit.trail import Trail, trail
from qkms_node.config.sections import Rule, SealSection
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger import commands as c
from qkms_node.service.crypto.encryption import Encryption
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.missed_versions import MissedVersions
from qkms_node.service.keys.version_factory import VersionFactory
from qkms_node.service.keys.versions import Versions
from qkms_node.service.ledger.freshness import Consistency, Freshness, Level
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_node.service.work.queue import WorkQueue
from qkms_node.service.work.waiting import MustWait

BOUND = Consistency(Level.BOUNDED, 0, 60_000)
CHECK = commitment(RootSecret(bytes(32)), "test", 1)


async def run(use_case):
    """Waits for a use case as the pipeline does."""
    trail.set(Trail())
    while True:
        try:
            return use_case()
        except MustWait as wait:
            await asyncio.wait([wait.future])


class Behind(LocalReplica):
    """A member whose ledger receives commands only at a read barrier."""

    def __init__(self, store: LedgerStore) -> None:
        super().__init__("node-2", store)
        self.waiting: list[bytes] = []
        self.store = store

    async def read_barrier(self, timeout_s: float) -> int:
        index = await super().read_barrier(timeout_s)
        for command in self.waiting:
            self.store.apply(index, 1_000_000, command)
        self.waiting.clear()
        return index


class Node:
    """A node with a ledger, a root, and the crypto services."""

    def __init__(self, folder: Path, name: str) -> None:
        (folder / name).mkdir()
        self.store = LedgerStore(asyncio.get_running_loop())
        self.replica = Behind(self.store)
        self.roots = RootStore(
            folder / name,
            SealFactory(SealSection(mode="keyfile", key_file=folder / name / "seal.key"), "test", name),
            "test",
            name,
        )
        freshness = Freshness(self.replica, self.store, 1.0)
        factory = VersionFactory(self.store, self.roots, WorkQueue())
        proposer = Proposer(self.replica, 1.0)
        self.materials = Materials(self.store, self.roots, factory, proposer, freshness)
        versions = Versions(self.store, self.roots, freshness, MissedVersions(self.store, proposer, now_ms))
        self.crypto = Encryption(
            Guard([Rule(principals=("*",), actions=("*",), keys=("*",))]), versions, WorkQueue()
        )


class Pair:
    """An up-to-date node, and one that receives `later` commands only at a barrier."""

    def __init__(self, folder: Path) -> None:
        self.ahead, self.behind = Node(folder, "ahead"), Node(folder, "behind")

    def both(self, *commands: c.AnyCommand) -> None:
        self.later(*commands)
        for command in commands:
            self.behind.store.apply(1, 1_000_000, c.encode_command(command))
        self.behind.replica.waiting.clear()

    def later(self, *commands: c.AnyCommand) -> None:
        for command in commands:
            outcome = c.decode_outcome(self.ahead.store.apply(1, 1_000_000, c.encode_command(command)))
            assert not outcome.code, outcome.message
            self.behind.replica.waiting.append(c.encode_command(command))

    async def opened(self, ciphertext: bytes) -> bytes:
        return await run(
            lambda: next(self.behind.crypto.decrypt("x", "payments", 0, [(ciphertext, {}, b"")], BOUND)[0])
        )

    async def sealed(self) -> bytes:
        return await run(lambda: next(self.ahead.crypto.encrypt("x", "payments", [(b"data", {}, b"")], BOUND)[0]))


@pytest.fixture
async def pair(tmp_path: Path) -> Pair:
    made = Pair(tmp_path)
    for node in (made.ahead, made.behind):
        await node.roots.store(1, CHECK, RootSecret(bytes(32)))
    made.both(
        c.StageRoot(1, 0, Grade.PQC, "node-1", CHECK, (), NODES, {}),
        *(c.ConfirmRoot(1, n, CHECK) for n in NODES),
        c.ActivateRoot(1),
    )
    new = await made.ahead.materials.generate("alice", "payments", "AES_256_GCM")
    made.both(c.CreateKey(request(), "payments", "AES_256_GCM", 0, 0, {}, replace(new, algorithm=UNSET)))
    return made


async def test_the_node_catches_up_on_a_version_it_knows_only_as_staged(pair: Pair) -> None:
    new = await pair.ahead.materials.generate("alice", "payments", "AES_256_GCM")
    pair.both(c.StageVersion(request(), "payments", new, NODES))
    pair.later(
        *(c.ConfirmVersion("payments", 2, n, new.check_value, 10_000) for n in NODES[:2]),
        c.ValidateVersion(request(), "payments", 2),
        c.ActivateVersion(request(), "payments", 2, 1),
    )
    assert await pair.opened(await pair.sealed()) == b"data"


async def test_the_node_catches_up_on_an_unknown_version(pair: Pair) -> None:
    pair.later(
        c.RotateKey(
            request(), "payments", 1, await pair.ahead.materials.generate("alice", "payments", "AES_256_GCM")
        )
    )
    assert await pair.opened(await pair.sealed()) == b"data"


async def test_without_a_quorum_it_refuses_with_an_error_that_clients_retry_elsewhere(pair: Pair) -> None:
    pair.both(c.UpdateKey(request(), "payments", c.KeyChanges(max_staleness_ms=60_000)))
    pair.later(
        c.RotateKey(
            request(), "payments", 1, await pair.ahead.materials.generate("alice", "payments", "AES_256_GCM")
        )
    )
    sealed = await pair.sealed()
    pair.behind.replica.cut()
    with pytest.raises(QkmsError) as refused:
        await pair.opened(sealed)
    assert refused.value.code == "NO_QUORUM"
    assert refused.value.retry_after_s
