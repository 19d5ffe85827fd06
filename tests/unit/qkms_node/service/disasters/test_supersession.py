"""A successor stops only the nodes that it has replaced, and a node believes only a credible, later claim."""

import asyncio
from types import SimpleNamespace as Given

import pytest

from ledgers.ledger_world import NODES, seeded
from qkms_node.consensus.model.fence import Visit
from qkms_node.consensus.model.messages import Claim
from qkms_node.ledger.history.records import HistoryCause, HistoryRecord
from qkms_node.ledger.members.cluster_version import SUPPORTED
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.roots.records import NodeRecord
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.service.disasters.supersession import Supersession
from qkms_node.service.disasters.supersession_files import load_mark, locate_rehearsal_mark
from qkms_node.service.ledger.store import LedgerStore

ALONE = HistoryCause.CONTINUED_ALONE
FORMER_MEMBER = Visit("node-9", is_admitted=False, is_revoked=False, version=SUPPORTED)
IN_2100_MS = 4_102_444_800_000


def start(folder, histories, members=NODES):
    """Returns the fence of node-1. `histories` has the cause of each history, by id. Node-2 has held a root."""
    state = seeded().state
    state.nodes["node-2"] = NodeRecord("node-2", b"m", b"x")
    for node in members:
        state.members[node] = MemberRecord(node, f"{node}:7000", f"{node}:7001", node, MemberRole.VOTER)
    for history_id, cause in histories.items():
        state.histories[history_id] = HistoryRecord(history_id, cause, 1_000, 1, 1, 1)
    store = LedgerStore(asyncio.get_running_loop())
    store.restore(snapshot(state))()
    (folder / "raft").mkdir()
    return Supersession(Given(node=Given(id="node-1", data_dir=folder)), store)


@pytest.mark.parametrize("is_admitted", [False, True])
@pytest.mark.parametrize("is_revoked", [False, True])
async def test_a_caller_with_a_members_id_is_stopped_only_if_it_is_revoked(tmp_path, is_admitted, is_revoked):
    claim = start(tmp_path, {100: ALONE}).answer(Visit("node-2", is_admitted, is_revoked, SUPPORTED))
    assert (claim is not None) == is_revoked


@pytest.mark.parametrize("last", [HistoryCause.LOSS_ACCEPTED, HistoryCause.HISTORY_KEPT])
async def test_the_claim_names_the_latest_history_that_has_replaced_a_cluster(tmp_path, last):
    fence = start(tmp_path, {100: ALONE, 200: HistoryCause.BACKUP_RESTORED, 300: last})
    assert fence.answer(FORMER_MEMBER) == Claim(200, 1_000, True, "node-1")


async def test_a_node_that_may_be_a_rehearsal_stops_nobody(tmp_path):
    fence = start(tmp_path, {100: ALONE})
    mark = locate_rehearsal_mark(tmp_path)
    mark.touch()
    assert fence.answer(FORMER_MEMBER) is None
    mark.unlink()
    assert fence.answer(FORMER_MEMBER) is not None
    mark.symlink_to(mark)  # a loop, so that the lookup fails
    assert fence.answer(FORMER_MEMBER) is None


@pytest.mark.parametrize(("history", "stops"), [(99, False), (100, False), (101, True)])
async def test_only_a_later_history_stops_a_node_even_if_it_has_its_quorum(tmp_path, history, stops):
    fence = start(tmp_path, {100: ALONE})
    fence.hear("node-2", Claim(history, IN_2100_MS, False, "node-2"), has_quorum=True)
    assert (fence.claim is not None) == stops


async def test_a_removed_member_is_not_believed_although_it_has_held_a_root(tmp_path):
    fence = start(tmp_path, {}, members=["node-1", "node-3"])
    fence.hear("node-2", Claim(100, 1_000, False, "node-2"), has_quorum=False)
    assert fence.claim is None


async def test_a_node_stops_even_if_it_cannot_save_the_mark(tmp_path):
    fence = start(tmp_path, {})
    (tmp_path / "raft").rmdir()
    claim = Claim(100, 1_000, False, "node-2")
    fence.hear("node-2", claim, has_quorum=False)
    assert (fence.claim, load_mark(tmp_path)) == (claim, None)
