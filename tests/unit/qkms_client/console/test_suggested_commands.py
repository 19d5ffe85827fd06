"""The console names commands that exist."""

from qkms.v1 import cluster_pb2 as pb
from qkms_client.codec import decode
from qkms_client.console.cluster import list_members
from qkms_client.console.polling.view import View
from runbooks.documented_commands import problem_of


def test_the_next_step_of_a_sealed_node_unseals_it():
    status = pb.NodeStatus(node_id="node-2", seal={"sealed": True}, members=[{"id": "node-2"}])
    step = list_members(View(nodes={"node-2": decode.node_status(status, None)}))[0][-1]
    assert step.startswith("qkms unseal")
    assert not problem_of(step.split())
