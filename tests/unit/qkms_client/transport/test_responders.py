"""The certificate says who has responded. These tests use real TLS, which the simulation lacks."""

from contextlib import suppress
from dataclasses import replace
from itertools import cycle

import pytest

from networks.forwarding import forwarding
from qkms.addresses import split_address
from qkms.v1 import cluster_pb2 as pb
from qkms_client import errors as e
from sdk_rigs.either_client import Sdk
from sdk_rigs.scripted_nodes import header

STATUS = "ClusterService/GetStatus"
MEMBERS = "ClusterService/ListMembers"


def name_witness(cluster, witness):
    """Lets node-1 name the witness. Node-3 claims to be node-1, and the only member."""
    members = [
        pb.Endpoint(node_id=name, address=address, joined=True, witness=name == witness)
        for name, address in cluster.endpoints.items()
    ]
    listed = pb.ListEndpointsResponse(header=header(node="node-1"), endpoints=members)
    cluster.nodes["node-1"].on("ClusterService/ListEndpoints", pb.ListEndpointsRequest, lambda *_: listed)
    alone = [pb.Member(id="node-3", rpc_address=cluster.endpoints["node-3"], joined=True, holds_root=True)]
    lie = pb.GetStatusResponse(header=header(99, node="node-1"), status={"node_id": "node-1", "members": alone})
    cluster.nodes["node-3"].on(STATUS, pb.GetStatusRequest, lambda *_: lie)
    cluster.on_all(MEMBERS, pb.ListMembersRequest, lambda *_: pb.ListMembersResponse())


def get_port(cluster, node):
    return split_address(cluster.endpoints[node])[1]


async def test_a_witness_is_recognized_under_another_name_and_address(cluster, kind):
    name_witness(cluster, "node-3")
    async with forwarding(lambda: get_port(cluster, "node-3")) as port:
        endpoints = {"node-1": cluster.endpoints["node-1"], "tunnel": f"127.0.0.1:{port}"}
        sdk = Sdk(replace(cluster.profile(), endpoints=endpoints), kind)
        await sdk("list_members", "node-1")  # so that this node wins the race for the first connection
        await sdk("list_nodes")
        status = await sdk("status", "tunnel")
        with pytest.raises(e.RootNotReady, match="node-3 is a witness"):
            await sdk("list_members", "tunnel")
        await sdk.close()
    assert (status.node_id, status.witness) == ("node-3", True)
    assert not cluster.nodes["node-3"].requests(MEMBERS)


async def test_an_id_that_is_no_longer_a_witness_is_called_again(cluster, kind):
    name_witness(cluster, "node-3")
    sdk = Sdk(replace(cluster.profile(), endpoints={"node-1": cluster.endpoints["node-1"]}), kind)
    assert (await sdk("status", "node-3")).witness
    name_witness(cluster, "")
    await sdk("list_members", "node-3")
    await sdk.close()
    assert cluster.nodes["node-3"].requests(MEMBERS)


async def test_a_witness_cannot_take_over_the_connection_to_another_node(cluster, kind, skipped_pauses):
    """The client checks node-2's certificate, and its next connection to that address ends at the witness."""
    places = cycle([get_port(cluster, "node-2"), get_port(cluster, "node-3")])
    async with forwarding(lambda: next(places)) as port:
        cluster.nodes["node-2"].address = f"127.0.0.1:{port}"
        name_witness(cluster, "node-3")
        sdk = Sdk(replace(cluster.profile(), endpoints={"node-1": cluster.endpoints["node-1"]}), kind)
        await sdk("status", "node-3")
        with skipped_pauses(), suppress(e.Unavailable):
            await sdk("list_members", "node-2", timeout=2)
        await sdk.close()
    assert not cluster.nodes["node-3"].requests(MEMBERS)
