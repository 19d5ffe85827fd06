"""Renders the node.toml of a joining node from the settings that it inherits."""

import pytest
import tomli_w

from qkms_node.config.inheritance import Inheritance, Origin
from qkms_node.config.node import load
from qkms_node.setup.join_config import JoinOptions, render_config
from qkms_node.setup.join_input import parse_shared_config

HSM = {"mode": "pkcs11", "module": "/opt/hsm/lib.so", "token_label": "qkms", "secret_file": "pin"}
KME = {"kme_id": "vendor", "kme_url": "https://10.0.9.1", "require_hybrid": True, "max_qber": 0.05}
SETTINGS = {
    "seal": HSM,
    "rpc": {"crypto_listen": "10.0.0.1:9204", "crypto_require_hybrid": True, "max_queued_ms": 2_000},
    "enrol": {"listen": "0.0.0.0:29203"},
    "metrics": {"listen": "127.0.0.1:29400", "tls_listen": "10.0.0.1:9401"},
    "integrations": {
        "vault": {"listen": "10.0.0.1:8200"},
        "xks": {"listen": "10.0.0.1:443", "credentials_file": "xks.toml"},
    },
    "northbound": {"saes": ["sae-*"], "skip": {"listen": "10.0.0.1:9500"}},
    "audit": {"archive_dir": "archive/node-1"},
    "qkd": KME,
}


@pytest.fixture
def render(tmp_path):
    """Renders node.toml of node-4 at `at`, and checks that a node would load it."""

    def render(given=SETTINGS, at="10.0.0.4:9101", old="10.0.0.1:9101", *, me=(), sent=(), origin=(), **options):
        def describe(name, raft):
            host, _, port = raft.rpartition(":")
            return {"id": name, "raft_address": raft, "rpc_address": f"{host}:{int(port) + 100}"}

        first = describe("node-1", old)
        new = describe("node-4", at) | dict(me)
        cluster = {"id": "test", "members": [each | {"sae_id": each["id"]} for each in (first, new)]}
        table = tomli_w.dumps(
            {"cluster": cluster, "root": {"policy": "prefer_qkd"}, "audit": {"rotate_bytes": 8192}}
        )
        source = Origin(**first, **{"same_site": True, **dict(origin)})
        inheritance = Inheritance(source, given, **{"replaces": "node-1", **dict(sent)})
        shared = parse_shared_config("h:1", table, "node-4")
        text, inherited = render_config(JoinOptions(tmp_path, **options), shared, inheritance, "qkms.dev")
        for name in ("ca.pem", "node.pem"):
            (tmp_path / name).touch()
        (tmp_path / "node.toml").write_text(text)
        return load(tmp_path / "node.toml"), inherited

    return render
