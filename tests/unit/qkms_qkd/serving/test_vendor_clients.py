"""Requests of real clients: with vendor fields, null for missing values, or no body at all."""

import httpx
import pytest

from kmes.kme_network import KmeNetwork
from protocols.key_sizes import check_key_size
from qkms_qkd.http.tls import client_context

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

BODIES: dict[str, dict[str, object] | None] = {
    "lists under names of its own": {"number": 1, "size": 256, "additional_target_sae_ids": []},
    "null for absent": {"number": 1, "size": None, "additional_slave_SAE_IDs": None},
    "null everywhere": dict.fromkeys(
        ("number", "size", "additional_slave_SAE_IDs", "extension_mandatory", "extension_optional")
    ),
    "empty lists": {"additional_slave_SAE_IDs": [], "extension_mandatory": [], "extension_optional": []},
    "an object of options": {"extension_optional": {"abc_max_age": 30_000}},
    "no body": None,
}


@pytest.mark.parametrize("body", BODIES.values(), ids=BODIES)
def test_requests_of_vendor_clients_are_served(quiet_pair: KmeNetwork, body: dict[str, object] | None) -> None:
    quiet_pair.wait_stored("kme-1", "kme-2", 1)
    with quiet_pair.http(quiet_pair.node("kme-1"), quiet_pair.url("kme-1")) as http:
        path = "/api/v1/keys/node-2/enc_keys"
        answer = http.post(path) if body is None else http.post(path, json=body)
        assert answer.status_code == 200, answer.text
        [key] = answer.json()["keys"]
    asked = {"key_IDs": [{"key_ID": key["key_ID"], "key_ID_extension": None, "x": 1}], "key_IDs_extension": None}
    with quiet_pair.http(quiet_pair.node("kme-2"), quiet_pair.url("kme-2")) as http:
        collected = http.post("/api/v1/keys/node-1/dec_keys", json=asked)
        assert collected.json()["keys"][0]["key"] == key["key"]
        assert http.post("/api/v1/keys/node-1/dec_keys").status_code == 400


async def test_key_size_is_honoured_at_both_ends(quiet_pair):
    quiet_pair.wait_stored("kme-1", "kme-2", 1)
    master, slave = (
        httpx.AsyncClient(
            verify=client_context(quiet_pair.node(kme)), base_url=quiet_pair.url(kme), trust_env=False
        )
        for kme in ("kme-1", "kme-2")
    )
    async with master, slave:
        await check_key_size(master, "/api/v1/keys/node-2", slave, "/api/v1/keys/node-1")
