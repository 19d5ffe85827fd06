"""A node warns before its approvers can no longer approve."""

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from qkms_node.access.approver_certificates import check_approvers
from qkms_node.cli.check import warnings
from qkms_node.config.node import load
from qkms_node.ledger.certificates.records import CertificateId, CertificateRecord, Source
from qkms_node.ledger.state import State
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster
from qkms_node.telemetry.findings import FindingState, Summary

NOW = datetime(2030, 1, 1, tzinfo=UTC)
BOB = "spiffe://example/operator/bob"
NONE = f"the cluster knows no valid certificate of the approver {BOB}"


@pytest.mark.parametrize(
    ("days_left", "ca", "expected"),
    [
        ((), "ours", [NONE]),
        ((-1,), "ours", [NONE]),
        ((90,), "replaced", [NONE]),
        ((-1, 13), "ours", [f"the last certificate of the approver {BOB} expires on 2030-01-14"]),
        ((1, 15), "ours", []),
    ],
)
def test_an_approver_needs_a_certificate_that_lasts(days_left, ca, expected):
    state = State()
    for days in days_left:
        end_ms = int((NOW + timedelta(days=days)).timestamp() * 1000)
        known = CertificateId(str(days), "01", BOB, 0, (ca,))
        state.certificates[str(days)] = CertificateRecord(known, end_ms, Source.REGISTERED, "node-1", 0, (ca,))
    assert list(check_approvers(state, [BOB], {"ours"}, NOW)) == expected


@pytest.mark.parametrize(
    "name", ["witness/operator/bob", "example/operators/bob", "example/bob", "example/node/bob"]
)
def test_check_warns_of_an_impossible_name(name, tmp_path):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    config = load(tmp_path / "new/node-1/node.toml")
    config = replace(config, access=replace(config.access, approvers=(BOB, f"spiffe://{name}")))
    # The later checks would try the node's ports.
    warning = next(each for each in warnings(config) if each.startswith("access.approvers"))
    assert name in warning
    assert warning.endswith(f"did you mean {BOB}?")


def test_the_metric_tells_sets_of_approvers_apart():
    def read(*approvers):
        metrics = FindingState(lambda: Summary((), {}, 0), approvers).collect()
        return next(each.samples[0].value for each in metrics if each.name == "qkms_approvers_checksum")

    assert read() == 0 != read("a", "b") == read("b", "a") != read("a", "c")
