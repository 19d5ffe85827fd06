"""Quotas and equal parts of a link's keys: the rule alone, and with two pairs at two real KMEs."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kmes.kme_network import KmeNetwork
from qkms_qkd.kme.config.network_sections import QuotaSection
from qkms_qkd.kme.delivery.direct_keys import DirectKeys
from qkms_qkd.kme.link.channel import ChannelError
from qkms_qkd.kme.messages.link import Assign, AssignResponse, OfferedKey
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.link_store import LinkStore
from qkms_qkd.kme.store.pool import Pool
from qkms_qkd.kme.store.sharing import ACTIVE_S, WINDOW_S, OverShareError, Sharing
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.serving.supply import UnavailableError
from qkms_qkd.storage import load_wrapping_key

A, B, C = (frozenset((name, "sae")) for name in "abc")


def drawn(sharing: Sharing, pair: frozenset[str], need: int, free: int, now_s: float = 0.0) -> bool:
    try:
        sharing.draw("kme-2", pair, need, free, now_s)
    except OverShareError:
        return False
    return True


def test_a_single_pair_may_take_all_keys() -> None:
    sharing = Sharing([])
    assert all(drawn(sharing, A, 10, 100 - 10 * i) for i in range(10))


def test_a_late_pair_gets_new_keys_until_both_have_received_the_same() -> None:
    sharing = Sharing([])
    assert drawn(sharing, A, 90, 100)
    assert drawn(sharing, B, 10, 10)
    assert not drawn(sharing, A, 1, 20)
    assert drawn(sharing, B, 20, 20)
    assert drawn(sharing, B, 1, 1)
    assert drawn(sharing, A, 1, 100)


def test_keys_received_over_a_minute_ago_do_not_count() -> None:
    sharing = Sharing([])
    assert drawn(sharing, A, 90, 100)
    for now_s, gets in ((0.0, False), (WINDOW_S - 1, False), (WINDOW_S + 1, True)):
        assert drawn(sharing, B, 1, 10, now_s)
        assert drawn(sharing, A, 5, 9, now_s) is gets


def test_a_pair_that_stopped_asking_takes_no_part() -> None:
    sharing = Sharing([])
    assert drawn(sharing, A, 90, 100)
    assert drawn(sharing, B, 1, 10)
    assert not drawn(sharing, A, 9, 9, ACTIVE_S - 1)
    assert drawn(sharing, A, 9, 9, ACTIVE_S)


def test_keys_drawn_at_the_other_end_count() -> None:
    sharing = Sharing([])
    sharing.count("kme-2", A, 90, 0.0)
    assert drawn(sharing, B, 1, 10)
    assert not drawn(sharing, A, 1, 9)
    sharing.draw("kme-3", A, 1, 1, 0.0)


def test_a_quota_limits_one_pair_per_minute() -> None:
    sharing = Sharing([QuotaSection(saes=("sae", "a"), keys_per_minute=3)])
    assert drawn(sharing, A, 3, 100)
    assert not drawn(sharing, A, 1, 100)
    assert drawn(sharing, B, 50, 100)
    assert drawn(sharing, A, 1, 100, WINDOW_S)


def test_keys_that_were_not_there_do_not_count() -> None:
    sharing = Sharing([QuotaSection(saes=("sae", "a"), keys_per_minute=3)])
    assert drawn(sharing, A, 3, 2), "the pool refuses it"
    assert drawn(sharing, A, 3, 3)
    assert not drawn(sharing, A, 1, 3)


def test_keys_that_stay_in_the_store_do_not_count() -> None:
    sharing = Sharing([QuotaSection(saes=("sae", "a"), keys_per_minute=5)])
    for now_s in (0.0, 1.0):
        assert drawn(sharing, A, 2, 100, now_s)
    sharing.refund("kme-2", A, 3)
    assert not drawn(sharing, A, 5, 100, 2.0)
    assert drawn(sharing, A, 4, 100, 2.0)
    assert not drawn(sharing, A, 5, 100, WINDOW_S + 1)
    sharing.refund("kme-2", B, 1)


class Down:
    async def assign(self, demand: Assign) -> AssignResponse:
        raise ChannelError("no connection", definite=True)


class Busy:
    """The peer is drawing the same keys."""

    async def assign(self, demand: Assign) -> AssignResponse:
        return AssignResponse([], [key_id for parts in demand.deliveries for key_id in parts.key_ids])


@pytest.mark.parametrize(("peer", "code"), [(Down(), "LINK_DOWN"), (Busy(), "STORE_EXHAUSTED")])
async def test_draws_that_the_peer_prevents_cost_no_quota(tmp_path: Path, peer: Down | Busy, code: str) -> None:
    database = Database(tmp_path, load_wrapping_key(tmp_path / "store.key"), ["kme-2"], 256)
    worker = Worker(database)
    LinkStore(database, "kme-2").accept("store", [OfferedKey("key", 1, bytes(32), 0.0)], 0.0)
    sharing = Sharing([QuotaSection(saes=("sae", "a"), keys_per_minute=2)])
    direct = DirectKeys(Pool(database), worker, sharing, 256)
    link: Any = SimpleNamespace(peer="kme-2", parity=1, channel=peer)
    try:
        for _ in range(3):
            with pytest.raises(UnavailableError) as refused:
                await direct.draw(link, "sae", "a", 1, 256)
            assert refused.value.code == code
            assert "quota" not in str(refused.value)
    finally:
        await worker.close()


wishes = st.lists(st.tuples(st.sampled_from([A, B, C]), st.integers(1, 30)), max_size=60)


@given(wishes, st.integers(0, 200))
def test_every_asking_pair_gets_at_least_its_part(asked: list[tuple[Any, int]], supply: int) -> None:
    """For a supply that does not grow: while there are keys, a pair that asks for one and has received less than
    an equal part gets it."""
    sharing = Sharing([])
    had = dict.fromkeys((A, B, C), 0)
    for pair in had:
        drawn(sharing, pair, 0, supply)
    for pair, need in asked:
        free = supply - sum(had.values())
        if need <= free and drawn(sharing, pair, need, free):
            had[pair] += need
    for pair in had:
        free = supply - sum(had.values())
        assert had[pair] <= supply / 3
        if free and had[pair] + 1 <= supply / 3:
            assert drawn(sharing, pair, 1, free)
            had[pair] += 1


@pytest.mark.cluster
@pytest.mark.slow
def test_a_pair_over_its_quota_is_refused_at_either_end(tmp_path: Path) -> None:
    quota = '[[quotas]]\nsaes = ["node-1", "node-2"]\nkeys_per_minute = 4\n'
    network = KmeNetwork(tmp_path, 2, keys=quota)
    try:
        network.start()
        network.wait_stored("kme-1", "kme-2", 20)
        with (
            network.http(network.node("kme-1"), network.url("kme-1")) as first,
            network.http(network.node("kme-2"), network.url("kme-2")) as second,
        ):
            assert first.get("/api/v1/keys/node-2/enc_keys?number=3").status_code == 200
            assert second.get("/api/v1/keys/node-1/enc_keys").status_code == 200
            for http, slave in ((first, "node-2"), (second, "node-1")):
                refused = http.get(f"/api/v1/keys/{slave}/enc_keys")
                assert refused.status_code == 503
                assert "their quota is 4" in refused.json()["message"]
                assert refused.json()["details"] == [{"code": "STORE_EXHAUSTED"}]
            assert first.get("/api/v1/keys/bystander/enc_keys?number=10").status_code == 200
    finally:
        network.stop_all()


@pytest.mark.cluster
@pytest.mark.slow
def test_a_greedy_pair_leaves_the_other_its_part(tmp_path: Path) -> None:
    network = KmeNetwork(tmp_path, 2, max_stored=60)  # an even number, so that nothing is left of two equal parts
    try:
        network.start()
        network.wait_stored("kme-1", "kme-2", 60)
        network.cut("kme-1", "kme-2")
        with network.http(network.node("kme-1"), network.url("kme-1")) as http:

            def status(slave: str, number: int) -> int:
                return http.get(f"/api/v1/keys/{slave}/enc_keys?number={number}").status_code

            half = network.stored("kme-1", "kme-2") // 2
            # Each asks just before the other is refused: a pair that has not asked for ACTIVE_S takes no part.
            assert [status("bystander", 1), status("node-2", half)] == [200, 200]
            assert [status("bystander", 1), status("node-2", 1)] == [200, 503]
            assert [status("bystander", half - 2), status("node-2", 1), status("bystander", 1)] == [200, 503, 503]
    finally:
        network.stop_all()
