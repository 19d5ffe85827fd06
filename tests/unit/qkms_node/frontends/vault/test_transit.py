"""Requests of Vault's API at a real node."""

import asyncio

import pytest

from protocols.frontend_node import frontend_node
from qkms_node.frontends.vault import fields

pytestmark = pytest.mark.node


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


@pytest.mark.parametrize("value", [5400, "5400", "90m", "1.5h", "1h30m0s"])
def test_durations_are_read_as_in_vault(value):
    assert fields.duration({"increment": value}, "increment").total_seconds() == 5400


async def test_first_encryptions_at_once_all_succeed(node):
    made = await asyncio.gather(*(node.transit("encrypt/letters", plaintext="") for _ in range(4)))
    assert all(each["ciphertext"].startswith("vault:v1:") for each in made)
    assert [record["method"] for record in node.records()].count("KeyService/CreateKey") > 1


async def test_a_key_is_shown_without_the_versions_that_no_longer_verify(node):
    await node.transit("keys/releases", type="ed25519")
    await node.transit("keys/releases/rotate")
    await node.transit("keys/releases/rotate")
    await node.admin.disable_version("releases", 2)
    assert list((await node.transit("keys/releases/config", min_decryption_version=2))["keys"]) == ["3"]


async def test_clients_retry_a_batch_only_if_it_failed_by_the_fault_of_the_node(node):
    made = await node.transit("encrypt/letters", plaintext="", context="YQ==")
    batch = [{"ciphertext": made["ciphertext"]}] * 2
    assert (await node.vault("transit/decrypt/letters", batch_input=batch)).status_code == 400
    node.node.roots().seal()
    assert (await node.vault("transit/decrypt/letters", batch_input=batch)).status_code == 503


async def test_random_bytes_are_drawn_by_calls_that_policy_and_audit_see(node):
    drawn = await node.transit("random", bytes=131_072, format=None)
    assert len(fields.decode_base64("", drawn["random_bytes"])) == 131_072
    assert [record["method"] for record in node.records()].count("CryptoService/RandomBytes") == 2


async def test_settings_that_are_null_stay_as_they_are(node):
    await node.transit("keys/letters")
    settings = "min_decryption_version", "min_encryption_version", "deletion_allowed", "auto_rotate_period"
    await node.transit("keys/letters/config", **dict.fromkeys(settings))
    assert "KeyService/UpdateKey" not in {record["method"] for record in node.records()}


async def test_a_body_of_very_many_values_is_refused_unparsed(node):
    refused = await node.vault("transit/encrypt/letters", batch_input=[{}] * 100_000)
    assert refused.status_code == 400
    assert "more than 32768 values" in refused.text
