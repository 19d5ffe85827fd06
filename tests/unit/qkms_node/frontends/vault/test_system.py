"""The paths below `sys/` that clients probe."""

import re

import pytest

from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from qkms_node.api.caller import Caller
from qkms_node.config.sections import Rule
from qkms_node.errors import InvalidField
from qkms_node.frontends.http import Request
from qkms_node.frontends.vault.system import PUBLIC, NodeStatus, serve_public

pytestmark = pytest.mark.node

CODES = {"activecode": "201", "sealedcode": "202", "uninitcode": "203", "haunhealthycode": "205"}
RULES = (
    Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("crypto.encrypt", "keys.get", "keys.list"), keys=("a", "team:prod:*")),
)


def ask_health(node, **query):
    return serve_public("sys/health", Request("GET", "", query, {}, b"", Caller("vault")), node).status


@pytest.mark.parametrize(
    ("sealed", "ready", "has_quorum", "default", "chosen"),
    [
        (False, True, True, 200, 201),
        (True, False, True, 503, 202),
        (False, False, True, 503, 203),
        (False, True, False, 474, 205),
    ],
)
def test_health_has_the_status_that_the_client_chooses(sealed, ready, has_quorum, default, chosen):
    node = NodeStatus("c", sealed, ready, has_quorum)
    assert (ask_health(node), ask_health(node, standbyok="true", standbycode="429", **CODES)) == (default, chosen)


@pytest.mark.parametrize(("ready", "has_quorum"), [(False, True), (True, False)])
def test_liveness_probe_that_accepts_a_sealed_node_accepts_every_state(ready, has_quorum):
    assert ask_health(NodeStatus("c", False, ready, has_quorum), sealedcode="204") == 204


@pytest.mark.parametrize("query", [{"activecode": "x"}, {"standbycode": "100"}, {"perfstandbyok": "x"}])
def test_health_refuses_invalid_parameters(query):
    with pytest.raises(InvalidField):
        ask_health(NodeStatus("c", False, True, True), **query)


def test_empty_status_code_means_the_default():
    assert ask_health(NodeStatus("c", False, True, True), activecode="", standbycode="") == 200


async def test_probes_of_clients(tmp_path):
    async with frontend_node(tmp_path, RULES) as front:
        for path in PUBLIC:
            url = front.url("vault", f"v1/{path}")
            found = [await front.plain.request(method, url) for method in ("GET", "HEAD", "OPTIONS", "POST")]
            assert [each.reason_phrase for each in found] == ["OK", "OK", "OK", "Method Not Allowed"]
        version = (await front.vault("sys/seal-status", "GET")).json()["version"]
        assert re.fullmatch(r"2\.0\.1\+qkms(\.[0-9A-Za-z-]+)+", version), "Terraform panics on anything but SemVer"
        assert (await front.vault("sys/version-history", "LIST")).json()["data"]["keys"] == [version]
        assert (await front.vault("sys/ha-status", "GET")).json()["nodes"][0]["active_node"]
        assert (await front.plain.get(front.url("vault", "v1/sys/ha-status"))).status_code == 403

        expected = {
            "transit/encrypt/a": ["update"],
            "transit/decrypt/a": ["deny"],
            "transit/keys/": ["list"],
            "transit/keys/a": ["read"],
            "transit/keys/a/rotate": ["deny"],
            "team/prod/encrypt/B": ["update"],
            "team/encrypt/prod:B": ["deny"],
            "other/encrypt/a": ["deny"],
            "auth/token/renew-self": ["update"],
            "auth/token/revoke": ["deny"],
            "sys/random": ["deny"],
        }
        assert (await front.vault("sys/capabilities-self", paths=[*expected])).json()["data"] == expected
        assert (await front.vault("sys/capabilities-self", paths="transit/keys/a")).json()["capabilities"] == [
            "read"
        ]
        assert (await front.vault("sys/capabilities-self")).status_code == 400
