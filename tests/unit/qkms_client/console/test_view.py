"""What the Cluster page says about backups and histories, and the other pages about logs and grades."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from qkms.v1 import cluster_pb2 as pb
from qkms.v1 import qkd_pb2
from qkms_client.codec import decode
from qkms_client.console.audit.verification import summarize
from qkms_client.console.cluster import describe_past
from qkms_client.console.polling.view import View
from qkms_client.errors import Unavailable
from qkms_client.types.access import AuditGap, AuditVerdict

NOW = datetime(2026, 1, 31, tzinfo=UTC)


def link(node, peer, *alarms):
    raised = [{"kind": kind, "severity": severity, "cause": f"{node} {kind}"} for kind, severity in alarms]
    return decode.link(qkd_pb2.Link(peer_node_id=peer, state=1, alarms=raised), node)


def status(node, **fields):
    return decode.node_status(pb.NodeStatus(node_id=node, members=[{"id": "a"}, {"id": "b"}], **fields), None)


def test_the_newest_backup_of_any_node_and_the_history_are_described():
    history = {"id": 77, "cause": "BACKUP_RESTORED", "base_revision": 12, "first_version": 2_592_000}
    nodes = {
        "a": status("a", history=history, backup={"last_time": NOW - timedelta(days=3)}),
        "b": status("b", history=history, backup={"last_time": NOW - timedelta(hours=5)}),
    }
    backup, past = describe_past(View(nodes=nodes), NOW)
    assert backup.startswith("The newest backup is 5 hours old")
    assert all(part in past for part in ("History 77", "a backup was restored", "revision 12", "from 2592000"))


def test_logs_are_intact_only_if_no_node_and_no_mutation_is_missing():
    members = [replace(each, joined=True) for each in status("a").members]
    whole = AuditVerdict("mutations", True, 9, 0, 0, "", missing=())
    with_gap = replace(whole, missing=(AuditGap(3, 4, False, NOW, NOW),))
    assert summarize({"a": [whole], "b": [whole]}, members).tone == "good"
    assert summarize({"a": [whole], "b": Unavailable("down")}, members).tone == "warn"
    assert summarize({"a": [with_gap], "b": [whole]}, members).tone == "warn"
    assert summarize({"a": [with_gap], "b": [with_gap]}, members).tone == "bad"
