"""What `qkms links`, `qkms root` and `qkms status` show of eavesdroppers, relays and empty stores."""

import asyncio
import json
import re

import grpc
import pytest
from click.testing import CliRunner

from qkms.v1 import cluster_pb2, qkd_pb2
from qkms_client.cli.main import main
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import Refuse, header, name_members


@pytest.fixture
def qkms(cluster, tmp_path):
    environment = {"QKMS_PROFILE": str(write_profile(cluster.profile(), tmp_path / "profile.toml"))}
    return lambda *arguments: asyncio.to_thread(CliRunner().invoke, main, arguments, env=environment)


def script(cluster, method, request, respond):
    """Each node answers with `respond(header, request)`."""
    for name, node in cluster.nodes.items():
        node.on(method, request, lambda request, _, name=name: respond(header(node=name), request))


async def test_links_shows_each_link_of_a_node_once_per_update(qkms, cluster):
    peers = ["node-2", "node-3"]
    links = [qkd_pb2.Link(peer_node_id=peer, qber=0.057, qber_baseline=0.033) for peer in peers]
    script(
        cluster,
        "QkdService/ListLinks",
        qkd_pb2.ListLinksRequest,
        lambda own, _: qkd_pb2.ListLinksResponse(header=own, links=links),
    )

    shown = json.loads((await qkms("links", "--node", "node-1", "--json")).stdout)
    assert [(link["peer_node_id"], link["qber_baseline"]) for link in shown] == [(peer, 0.033) for peer in peers]
    watched = await qkms("links", "watch", "--node", "node-1", "--count", "2", "--interval", "0.1")
    assert [line.split()[2] for line in watched.stdout.splitlines() if "qber=0.0570" in line] == peers * 2


async def test_reset_baseline_asks_the_named_node(qkms, cluster):
    asked = []

    def respond(own, request):
        asked.append((own.node_id, request.peer_node_id, request.kme_id))
        return qkd_pb2.ResetLinkBaselineResponse(header=own, previous_qber_baseline=0.02)

    script(cluster, "QkdService/ResetLinkBaseline", qkd_pb2.ResetLinkBaselineRequest, respond)
    assert "it was 2.00%" in (await qkms("links", "reset-baseline", "node-2", "node-3", "--kme", "b")).stdout
    assert asked == [("node-2", "node-3", "b")]


async def test_the_history_of_alarms_is_merged_by_time(qkms, cluster):
    changes = [
        qkd_pb2.LinkAlarm(
            peer_node_id="node-9", kind="ALARM_QBER_RISE", severity=severity, change_time={"seconds": at}
        )
        for severity, at in (("MAJOR", 10), ("CLEARED", 20))
    ]
    script(
        cluster,
        "QkdService/ListLinkAlarms",
        qkd_pb2.ListLinkAlarmsRequest,
        lambda own, request: qkd_pb2.ListLinkAlarmsResponse(header=own, alarms=changes if request.history else []),
    )

    name_members(cluster)
    history = json.loads((await qkms("links", "alarms", "--history", "--json")).stdout)
    assert [(alarm["node_id"], alarm["kind"], alarm["severity"]) for alarm in history] == [
        (node, "QBER_RISE", severity) for severity in ("MAJOR", "CLEARED") for node in cluster.nodes
    ]
    assert (await qkms("links", "alarms", "--history", "--node", "node-1")).stdout.count("QBER_RISE") == 2
    assert (await qkms("links", "alarms")).stdout == "no active alarms\n"


async def test_status_and_root_show_name_the_relays(qkms, cluster):
    root = {"epoch": 1, "state": "EPOCH_ACTIVE", "grade": "QKD_PQC", "relays": ["kme-2", "kme-4"]}
    response = cluster_pb2.GetStatusResponse(header=header(), status={"root": root, "epoch_uses": [root]})
    script(cluster, "ClusterService/GetStatus", cluster_pb2.GetStatusRequest, lambda *_: response)

    assert "the root's QKD keys were relayed by kme-2, kme-4" in (await qkms("status")).stdout
    assert re.search(r"QKD\+PQC .* kme-2,kme-4", (await qkms("root", "show")).stdout)


async def test_a_refused_rotation_of_the_root_fails_with_its_code(qkms, cluster):
    def refuse(*_):
        raise Refuse("STORE_EXHAUSTED", grpc.StatusCode.RESOURCE_EXHAUSTED)

    script(cluster, "ClusterService/RotateRoot", cluster_pb2.RotateRootRequest, refuse)
    result = await qkms("root", "rotate", "--expected-epoch", "1")
    assert result.exit_code != 0
    assert "STORE_EXHAUSTED" in result.stderr
