"""KME settings that load but cannot work, or have no effect, are reported."""

import pytest

from qkms_dev.cluster.config import overlay_file
from qkms_node.cli import check
from qkms_node.config.kme_checks import find_kme_warnings
from qkms_node.config.node import load
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

KME = {"kme_id": "kme-1", "kme_url": "https://127.0.0.1:9301"}
SPACED = KME | {"kme_id": "kme of node-1"}


@pytest.mark.parametrize(
    ("policy", "qkd", "errors", "warnings"),
    [
        ("require_qkd", KME, [], []),
        ("require_qkd", SPACED, ["qkd.kme_id"], []),
        ("require_qkd", KME | {"kme_id": "zürich"}, ["qkd.kme_id"], []),
        ("require_qkd", {"kmes": [KME | {"priority": 9}, SPACED]}, ["qkd.kmes[1].kme_id"], []),
        ("require_qkd", SPACED | {"ca": "ca.pem"}, [], []),
        ("require_qkd", SPACED | {"kme_identity": "cn:KME 1"}, [], []),
        ("require_qkd", {"kme_id": "key files", "protocol": "files", "folder": "."}, [], []),
        ("require_qkd", KME | {"kme_url": "https://127.0.0.1:93010"}, ["qkd.kme_url"], []),
        ("pqc_only", SPACED, [], ["root.policy"]),
        ("pqc_only", None, [], []),
        ("prefer_qkd", None, [], ["root.policy"]),
    ],
)
def test_findings_name_their_field(policy, qkd, errors, warnings, tmp_path):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    path = tmp_path / "new" / "node-1" / "node.toml"
    overlay_file(path, {"node": {"root": {"policy": policy}, "qkd": qkd}}, "node")
    config = load(path)
    assert [error.partition(":")[0] for error in check.errors(config)] == errors
    assert [warning.partition(":")[0] for warning in find_kme_warnings(config)] == warnings
