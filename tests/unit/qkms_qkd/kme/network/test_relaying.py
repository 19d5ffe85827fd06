"""Keys between sites without a common link: four real KMEs in a ring, 1 - 2 - 3 and 1 - 4 - 3."""

from collections.abc import Iterator
from typing import Any

import pytest

from kmes.kme_network import KmeNetwork
from qkms_qkd.errors import LinkError

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
RING = [("kme-1", "kme-2"), ("kme-2", "kme-3"), ("kme-1", "kme-4"), ("kme-3", "kme-4")]


@pytest.fixture(scope="module")
def ring(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KmeNetwork]:
    """The ring for tests that leave it unchanged: all sites running, no faults, keys on every link."""
    network = KmeNetwork(tmp_path_factory.mktemp("ring"), 4, joined=RING, relaying="", skip=True, max_stored=40)
    try:
        network.start()
        for one, other in RING:
            network.wait_stored(one, other, 20)
        yield network
    finally:
        network.stop_all()


def ask(network: KmeNetwork, kme: str, method: str, **body: Any) -> tuple[int, dict[str, Any]]:
    """The answer of ETSI GS QKD 014 to the SAE of a KME."""
    with network.http(network.node(kme), network.url(kme)) as http:
        answer = http.post(f"/api/v1/keys/{method}", json=body)
        return answer.status_code, answer.json() if answer.content else {}


def collected(network: KmeNetwork, kme: str, keys: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Collects at a slave what node-1 drew."""
    ids = [{"key_ID": key["key_ID"]} for key in keys]
    status, answer = ask(network, kme, "node-1/dec_keys", key_IDs=ids)
    assert status == 200, answer
    return list(answer["keys"])


async def test_a_relayed_key_is_equal_at_both_ends_and_names_its_relay(ring: KmeNetwork) -> None:
    async with ring.both_ends("kme-1", "kme-3") as (master, slave):
        drawn = await master.draw(3, 1000)
        asked = [key.key_id for key in drawn]
        got = await slave.collect(asked, 1000)
        with pytest.raises(LinkError) as caught:
            await slave.collect(asked[:1], 1000)
    assert caught.value.code == "KEY_NOT_FOUND"
    assert [key.key for key in got] == [key.key for key in drawn]
    assert len({key.key for key in drawn}) == 3
    for key in drawn + got:
        assert len(key.relays) == 1
        assert set(key.relays) <= {"kme-2", "kme-4"}
        assert key.age_s is not None
        assert 0 <= key.age_s < 120


async def test_a_key_of_a_direct_link_has_no_relays(ring: KmeNetwork) -> None:
    async with ring.both_ends("kme-1", "kme-2") as (master, slave):
        [drawn] = await master.draw()
        [got] = await slave.collect([drawn.key_id])
    assert (drawn.relays, got.relays) == ((), ())


def test_a_key_over_disjoint_routes_names_both_relays(ring: KmeNetwork) -> None:
    status, drawn = ask(
        ring, "kme-1", "node-3/enc_keys", number=2, extension_mandatory=[{"qkms_disjoint_routes": 2}]
    )
    assert status == 200, drawn
    got = collected(ring, "kme-3", drawn["keys"])
    assert [key["key"] for key in got] == [key["key"] for key in drawn["keys"]]
    for key in drawn["keys"] + got:
        assert key["key_extension"]["relays"] == ["kme-2", "kme-4"]
        assert key["key_extension"]["disjoint_routes"] == 2


def test_a_request_that_cannot_be_met_is_refused_and_costs_no_key(ring: KmeNetwork) -> None:
    for mandatory, status in (
        ({"qkms_route_type": "direct"}, 400),
        ({"qkms_disjoint_routes": 0}, 400),
        ({"qkms_disjoint_routes": "2"}, 400),
        ({"qkms_route_type": "scenic"}, 400),
        ({"qkms_disjoint_routes": 3}, 503),
    ):
        answered, refusal = ask(ring, "kme-1", "node-3/enc_keys", extension_mandatory=[mandatory])
        assert answered == status, refusal
    assert "2 of 3 disjoint routes" in refusal["message"]
    assert refusal["details"] == [{"code": "LINK_DOWN"}]
    repeated = [{"qkms_route_type": "direct"}, {"qkms_route_type": "any"}]
    assert ask(ring, "kme-1", "node-3/enc_keys", extension_mandatory=repeated)[0] == 400
    status, _ = ask(ring, "kme-1", "node-2/enc_keys", extension_mandatory=[{"qkms_disjoint_routes": "2"}])
    assert status == 400


def test_two_saes_of_one_site_need_no_link(ring: KmeNetwork) -> None:
    status, drawn = ask(ring, "kme-4", "bystander/enc_keys", number=2)
    assert status == 200
    bystander = ring.authority.issue("node", "bystander")
    with ring.http(bystander, ring.url("kme-4")) as http:
        ids = [{"key_ID": key["key_ID"]} for key in drawn["keys"]]
        got = http.post("/api/v1/keys/node-4/dec_keys", json={"key_IDs": ids}).json()
        assert http.get("/api/v1/keys/node-4/status").json()["target_KME_ID"] == "kme-4"
    assert [key["key"] for key in got["keys"]] == [key["key"] for key in drawn["keys"]]
    assert "relays" not in got["keys"][0]["key_extension"]


def test_several_slaves_each_collect_the_same_key_once(ring: KmeNetwork) -> None:
    others = ["node-3", "node-4"]
    status, drawn = ask(ring, "kme-1", "node-2/enc_keys", number=2, additional_slave_SAE_IDs=others)
    assert status == 200, drawn
    for kme in ("kme-2", "kme-3", "kme-4"):
        got = collected(ring, kme, drawn["keys"])
        assert [key["key"] for key in got] == [key["key"] for key in drawn["keys"]]
        status, _ = ask(ring, kme, "node-1/dec_keys", key_IDs=[{"key_ID": drawn["keys"][0]["key_ID"]}])
        assert status == 400
    status, refusal = ask(ring, "kme-1", "node-2/enc_keys", additional_slave_SAE_IDs=["node-2"])
    assert (status, refusal["message"]) == (400, "each slave SAE shall be named only once")
    with ring.http(ring.node("kme-1"), ring.url("kme-1")) as http:
        assert http.get("/api/v1/keys/node-2/status").json()["max_SAE_ID_count"] == 8


async def test_the_status_of_a_relayed_pair_is_that_of_its_weakest_link(ring: KmeNetwork) -> None:
    async with ring.both_ends("kme-1", "kme-3") as (master, _):
        status = await master.status()
    assert (status.source_kme, status.target_kme) == ("kme-1", "kme-3")
    assert status.stored_key_count is not None
    assert 0 < status.stored_key_count <= 200
    assert status.up is True
    assert status.qber == pytest.approx(0.0331, abs=1e-4)


def test_skip_gets_no_relayed_keys(ring: KmeNetwork) -> None:
    with ring.http(ring.node("kme-1"), ring.skip_url("kme-1")) as http:
        assert http.get("/key?remoteSystemID=node-2").status_code == 200
        assert http.get("/key?remoteSystemID=node-3").status_code == 400
        assert "node-3" not in http.get("/capabilities").json()["remoteSystemID"]


CARRY: dict[str, Any] = {
    "route": ["kme-1", "kme-2", "kme-3"],
    "master": "node-1",
    "slave": "node-3",
    "size_bits": 256,
    "share": 0,
    "shares": 1,
    "age_s": 0.0,
    "within_s": 3.0,
    "parts": [{"delivery_id": "a", "pads": ["p"], "sealed": "A" * 43 + "="}],
}


@pytest.mark.parametrize(
    ("wrong", "status"),
    [
        ({"route": ["kme-4", "kme-2", "kme-3"]}, 400),
        ({"route": ["kme-1", "kme-2", "kme-1"]}, 400),
        ({"route": ["kme-1", "kme-2", "kme-4"]}, 400),
        ({"route": ["kme-1", "kme-3"]}, 400),
        ({"route": []}, 400),
        ({"route": ["kme-1", "kme-2"]}, 403),
        ({"route": ["kme-1", "kme-2"], "slave": "node-2", "master": "node-4"}, 403),
        ({"size_bits": 255}, 400),
        ({"size_bits": 1 << 40}, 400),
        ({"share": 1}, 400),
        ({"parts": []}, 400),
        ({"parts": [CARRY["parts"][0] | {"pads": []}]}, 400),
        ({"parts": [CARRY["parts"][0] | {"sealed": "AAAA"}]}, 400),
        ({"parts": [CARRY["parts"][0], CARRY["parts"][0] | {"delivery_id": "b"}]}, 400),
        ({"parts": [CARRY["parts"][0] | {"pads": 7}]}, 400),
    ],
)
def test_a_site_refuses_invalid_relay_messages(ring: KmeNetwork, wrong: dict[str, Any], status: int) -> None:
    peer = ring.authority.issue("kme", "kme-1")
    with ring.http(peer, ring.link_url("kme-2")) as http:
        assert http.post("/link/v1/carry", json=CARRY | wrong).status_code == status
        fits = http.post("/link/v1/carry", json=CARRY)
    assert fits.json()["pads_refused"] is True
    with ring.http(ring.node("kme-1"), ring.link_url("kme-2")) as stranger:
        assert stranger.post("/link/v1/carry", json=CARRY).status_code == 403
