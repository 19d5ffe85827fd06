"""SAE keys at one node: policy decides first, keys are returned after the commit, refusals consume nothing."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ledgers.ledger_world import NODES, request
from qkms_dev.cluster.waits import patient
from qkms_node.access.guard import Guard
from qkms_node.config.sections import Rule, SealSection
from qkms_node.consensus.memory_replica import LocalReplica
from qkms_node.consensus.model.replica import NoQuorum, NotCommitted, OutcomeUnknown
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.root import commitment
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.service.encryptors import sae_keys
from qkms_node.service.encryptors.fresh_keys import Freshener, FreshKeys
from qkms_node.service.encryptors.placement import Placement
from qkms_node.service.encryptors.sae_keys import SaeKeyLimits, SaeKeys, pair_name
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory

CHECK = commitment(RootSecret(bytes(32)), "test", 1)
ALICE = "alice"
BOB = "bob"
A = "enc-a"
B = "enc-b"


class Faulty(LocalReplica):
    """A replica whose next proposals fail as listed in `faults`: before or after they are applied."""

    def __init__(self, store: LedgerStore) -> None:
        super().__init__("node-1", store)
        self.faults: list[str] = []
        self.proposed: list[bytes] = []
        self.before: Callable[[], None] = lambda: None

    async def propose(self, command: bytes, timeout_s: float) -> bytes:
        self.before()
        self.proposed.append(command)
        fault = self.faults.pop(0) if self.faults else ""
        if fault == "not committed":
            raise NotCommitted("the leader changed")
        if fault == "no quorum":
            raise NoQuorum("there is no leader yet")
        if fault == "lost before":
            raise OutcomeUnknown("the leader was lost")
        answer = await super().propose(command, timeout_s)
        if fault == "lost after":
            raise OutcomeUnknown("the leader was lost")
        return answer


class Node:
    """A node with a root and the SAE key services. Alice's SAE is enc-a, Bob's enc-b."""

    def __init__(self, folder: Path, rules: list[Rule]) -> None:
        self.store = LedgerStore(asyncio.get_running_loop())
        self.replica = Faulty(self.store)
        seal = SealSection(mode="keyfile", key_file=folder / "seal.key")
        self.roots = RootStore(folder, SealFactory(seal, "test", "node-1"), "test", "node-1")
        self.rules = rules
        self.apply(c.StageRoot(1, 0, Grade.PQC, "node-1", CHECK, (), NODES, {}))
        for node in NODES:
            self.apply(c.ConfirmRoot(1, node, CHECK))
        self.apply(c.ActivateRoot(1))
        self.keys = SaeKeys(
            Guard(rules, (), self.store.view),
            self.store,
            self.roots,
            Proposer(self.replica, 1.0),
            Freshness(self.replica, self.store, 1.0),
            SaeKeyLimits(10, 60_000),
            FreshKeys("node-1", Placement({}, {}), *[None] * 6),
        )

    def apply(self, command: c.AnyCommand) -> c.Outcome:
        return c.decode_outcome(self.store.apply(1, 1_000, c.encode_command(command)))

    def deny(self, action: str) -> None:
        self.apply(c.CreatePolicy(request(), "no-more", "", (RuleRecord((action,), ("*",), "deny"),)))
        self.apply(c.CreateRole(request(), "no-more", "", (ALICE, BOB), ("no-more",)))

    async def draw(self, number: int = 1) -> list[sae_keys.SaeKey]:
        return await self.keys.draw(ALICE, A, (B,), number, 256)

    async def collect(self, *key_ids: str) -> dict[str, bytes]:
        return {each.key_id: each.key for each in await self.keys.collect(BOB, A, B, key_ids)}


async def start(folder: Path, rules: list[Rule]) -> Node:
    node = Node(folder, rules)
    await node.roots.store(1, CHECK, RootSecret(bytes(32)))
    return node


def allowing(*actions: str) -> list[Rule]:
    return [Rule(principals=(ALICE, BOB), actions=actions, keys=(pair_name(A, B),))]


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    return await start(tmp_path, allowing("northbound.*"))


async def refused(work: Awaitable[object], code: str) -> None:
    with pytest.raises(QkmsError) as caught:
        await work
    assert caught.value.code == code


@pytest.mark.parametrize(
    "faults",
    [
        *([fault] for fault in ("not committed", "lost before", "lost after")),
        ["lost after"] * 3,
        ["lost after", "no quorum"],
    ],
)
async def test_a_proposal_is_repeated_until_its_outcome_is_known(
    node: Node, monkeypatch: pytest.MonkeyPatch, faults: list[str]
) -> None:
    monkeypatch.setattr(sae_keys, "RETRY_WINDOW_S", patient(sae_keys.RETRY_WINDOW_S))
    node.replica.faults = [*faults]
    [drawn] = await node.draw()
    node.replica.faults = [*faults]
    assert await node.collect(drawn.key_id) == {drawn.key_id: drawn.key}
    times = len(faults) + 1
    assert list(Counter(node.replica.proposed).values()) == [times, times], (
        "the same two commands, each repeated as often"
    )
    await refused(node.collect(drawn.key_id), "SAE_KEY_NOT_FOUND")


@pytest.mark.parametrize("last", ["not committed", "lost before"])
async def test_a_key_with_an_unknown_outcome_is_returned_to_nobody(
    node: Node, monkeypatch: pytest.MonkeyPatch, last: str
) -> None:
    monkeypatch.setattr(sae_keys, "RETRY_WINDOW_S", 0.1)
    [drawn] = await node.draw()
    node.replica.faults = ["lost after", *[last] * 9]
    await refused(node.collect(drawn.key_id), "OUTCOME_UNKNOWN")
    node.replica.faults = []
    await refused(node.collect(drawn.key_id), "SAE_KEY_NOT_FOUND")
    node.replica.faults = ["lost after", *[last] * 9]
    await refused(node.draw(), "OUTCOME_UNKNOWN")
    with node.store.view() as state:
        assert state.sae_keys.counts["epoch"][1] == 1, "held for the slave until it expires, returned to no master"


async def test_a_node_that_cannot_open_a_key_consumes_nothing(node: Node) -> None:
    [drawn] = await node.draw()
    node.roots.seal()
    await refused(node.collect(drawn.key_id), "SEALED")
    await refused(node.draw(), "SEALED")
    assert await node.roots.unseal(b"")
    await node.roots.store(1, CHECK, RootSecret(bytes(32)))
    assert await node.collect(drawn.key_id) == {drawn.key_id: drawn.key}


@pytest.mark.parametrize("action", [sae_keys.DRAW, sae_keys.COLLECT])
async def test_a_right_revoked_between_attempts_stops_the_next_one(node: Node, action: str) -> None:
    [drawn] = await node.draw()
    node.replica.faults = ["not committed"]
    proposals = 0

    def deny() -> None:
        nonlocal proposals
        proposals += 1
        node.deny(action)

    node.replica.before = deny
    await refused(node.draw() if action == sae_keys.DRAW else node.collect(drawn.key_id), "PERMISSION_DENIED")
    assert proposals == 1


@pytest.mark.parametrize("fault", ["lost before", "lost after"])
async def test_a_refusal_does_not_settle_a_collection_that_may_commit(node: Node, fault: str) -> None:
    [drawn] = await node.draw()
    node.replica.faults = [fault]
    node.replica.before = lambda: node.deny(sae_keys.COLLECT)
    await refused(node.collect(drawn.key_id), "OUTCOME_UNKNOWN")


async def test_a_right_revoked_during_the_wait_for_a_kme_stops_the_draw(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.keys.fresh, "find_far_site", lambda *_: "west")

    async def draw_slowly(*_: object) -> list[Freshener]:
        node.deny(sae_keys.DRAW)
        return []

    monkeypatch.setattr(node.keys.fresh, "draw", draw_slowly)
    await refused(node.draw(), "PERMISSION_DENIED")
    assert not node.replica.proposed


async def test_a_right_revoked_during_the_wait_for_a_kme_stops_the_collection(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    [drawn] = await node.draw()

    async def open_slowly(*_: object) -> bytes:
        node.deny(sae_keys.COLLECT)
        return b""

    monkeypatch.setattr(node.keys.fresh, "open_secret", open_slowly)
    await refused(node.collect(drawn.key_id), "PERMISSION_DENIED")
    assert len(node.replica.proposed) == 1


@pytest.mark.parametrize("code", ["SAE_KEYS_WAITING", "NO_QUORUM"])
async def test_a_draw_that_cannot_be_committed_spends_no_qkd_key(
    node: Node, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    if code == "NO_QUORUM":
        monkeypatch.setattr(sae_keys, "RECENT_S", -1.0)
        node.replica.cut()
    else:
        await node.draw(10)
    draw_qkd_keys = AsyncMock(return_value=[])
    monkeypatch.setattr(node.keys.fresh, "find_far_site", lambda *_: "west")
    monkeypatch.setattr(node.keys.fresh, "draw", draw_qkd_keys)
    await refused(node.draw(), code)
    draw_qkd_keys.assert_not_called()


async def test_a_surplus_draw_stays_out_of_the_log(node: Node) -> None:
    await node.draw(9)
    await refused(node.draw(2), "SAE_KEYS_WAITING")
    assert len(node.replica.proposed) == 1
    await node.draw(1)


async def test_a_node_that_may_have_missed_a_collection_does_not_call_the_pair_full(node: Node) -> None:
    await node.draw(10)
    node.replica.cut()
    await refused(node.draw(), "NO_QUORUM")


async def test_draw_and_collect_are_separate_rights(tmp_path: Path) -> None:
    node = await start(tmp_path, allowing("northbound.draw"))
    [drawn] = await node.draw()
    await refused(node.collect(drawn.key_id), "PERMISSION_DENIED")
    await refused(node.collect("never-drawn"), "PERMISSION_DENIED")
    await refused(node.keys.draw(ALICE, A, (B, "enc-c"), 1, 256), "PERMISSION_DENIED")
    await refused(node.keys.draw("mallory", A, (B,), 1, 256), "PERMISSION_DENIED")
    with pytest.raises(QkmsError):
        node.keys.room(BOB, B, A)


async def test_a_draw_interrupted_by_a_new_epoch_is_repeated_under_it(node: Node) -> None:
    second = commitment(RootSecret(bytes([2] * 32)), "test", 2)
    await node.roots.store(2, second, RootSecret(bytes([2] * 32)))

    def next_epoch() -> None:
        node.replica.before = lambda: None
        node.apply(c.StageRoot(2, 1, Grade.PQC, "node-1", second, (), NODES, {}))
        for each in NODES:
            node.apply(c.ConfirmRoot(2, each, second))
        assert node.apply(c.ActivateRoot(2)).changed

    node.replica.before = next_epoch
    [drawn] = await node.draw()
    assert drawn.epoch == 2
    assert await node.collect(drawn.key_id) == {drawn.key_id: drawn.key}


def test_pair_names_are_unique() -> None:
    assert pair_name("sae:a", "sae:b") == "saePairs/sae:a/sae:b"
    assert len({pair_name("a/b", "c"), pair_name("a", "b/c"), pair_name("a%2Fb", "c")}) == 3


def test_the_repr_of_a_key_hides_it() -> None:
    assert "redacted" in repr(sae_keys.SaeKey("k", b"secret", Grade.PQC, 1))
    assert "secret" not in repr(sae_keys.SaeKey("k", b"secret", Grade.PQC, 1))
