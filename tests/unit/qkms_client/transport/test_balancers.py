"""A profile's only endpoint is a load balancer, which leads the check and the connection to different nodes."""

import asyncio
import ssl
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import cycle

import grpc
import pytest

from networks.forwarding import forwarding
from qkms.pki.development import Identity
from qkms.v1 import cluster_pb2, enrol_pb2, key_pb2
from qkms_client import errors
from qkms_client.transport.identity import credentials
from qkms_client.transport.identity.renewal import _request_certificate
from qkms_dev.cluster.waits import patient
from sdk_rigs.either_client import Sdk
from sdk_rigs.scripted_nodes import Refuse, header

GET = "KeyService/GetKey"
TURNS = ["12", "123", "1123", "1211"]
"""The order in which a balancer takes the nodes. A node that appears several times has more weight."""


@pytest.fixture(autouse=True)
def serve_reads(cluster):
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda *_: key_pb2.GetKeyResponse(header=header(1)))


@pytest.fixture
def checks(monkeypatch):
    """The certificates that the client's checks have fetched."""
    seen = []
    check = credentials.node_certificate

    def record(*arguments, **options):
        seen.append(check(*arguments, **options))
        return seen[-1]

    monkeypatch.setattr(credentials, "node_certificate", record)
    return seen


def port_of(cluster, number):
    return int(cluster.endpoints[f"node-{number}"].rpartition(":")[2])


@asynccontextmanager
async def behind(cluster, choose):
    async with forwarding(lambda: port_of(cluster, choose())) as port:
        yield replace(cluster.profile(), endpoints={"balancer": f"127.0.0.1:{port}"}, pin_endpoints=True)


@pytest.mark.parametrize("turns", TURNS)
async def test_a_client_connects_whatever_the_order(cluster, kind, turns):
    async with behind(cluster, cycle(turns).__next__) as profile:
        sdk = Sdk(profile, kind)
        await sdk("get_key", "payments")
        await sdk.close()
    assert cluster.total(GET) == 1


async def test_a_client_connects_although_the_balancer_keeps_in_step_with_it(cluster, kind, monkeypatch):
    """The first check of each probe reaches node-1, and every other connection node-2."""
    planned = []
    probe = credentials.BaseCredentials.probe
    check = credentials.node_certificate

    def plan_and_probe(*given, **options):
        planned.append(cluster.endpoints["node-1"])
        probe(*given, **options)

    def check_as_planned(address, *given, **options):
        """Dials node-1 itself, because gRPC's retries could take that turn of the balancer."""
        return check(planned.pop() if planned else address, *given, **options)

    monkeypatch.setattr(credentials.BaseCredentials, "probe", plan_and_probe)
    monkeypatch.setattr(credentials, "node_certificate", check_as_planned)
    async with behind(cluster, lambda: 2) as profile:
        sdk = Sdk(profile, kind)
        await sdk("get_key", "payments")
        await sdk.close()
    assert cluster.total(GET) == 1


@pytest.mark.parametrize("turns", TURNS)
@pytest.mark.parametrize("signer", ["node-1", "node-2"])
async def test_a_certificate_is_renewed_whatever_the_order(cluster, turns, signer):
    renewal = "EnrolService/RenewCertificate"
    response = enrol_pb2.RenewCertificateResponse(
        certificate=ssl.PEM_cert_to_DER_cert(cluster.profile().ca.read_text())
    )

    def refuse(*_):
        raise Refuse("CA_NOT_HERE", grpc.StatusCode.FAILED_PRECONDITION)

    cluster.on_all(renewal, enrol_pb2.RenewCertificateRequest, refuse)
    cluster.nodes[signer].on(renewal, enrol_pb2.RenewCertificateRequest, lambda *_: response)
    async with behind(cluster, cycle(turns).__next__) as profile:
        await asyncio.to_thread(_request_certificate, profile, b"request")
    assert len(cluster.nodes[signer].requests(renewal)) == 1


async def restart_as(cluster, kind, successor):
    """Returns a client that has used node-1, and has then found it down. `successor` then serves in its place."""
    material = cluster.authority.issue(Identity("node", "node-1"))
    await cluster.serve("node-1", material)
    sdk = Sdk(replace(cluster.profile(), endpoints={"node-1": cluster.endpoints["node-1"]}), kind)
    await sdk("get_key", "payments")
    await cluster.stop("node-1")
    with pytest.raises(errors.Retryable):
        await sdk("get_key", "payments", timeout=0.5)
    await cluster.serve("node-1", cluster.authority.issue(successor) if successor else material)
    return sdk


async def test_a_node_that_was_down_is_not_checked_again(cluster, kind, checks):
    sdk = await restart_as(cluster, kind, None)
    await sdk("get_key", "payments")
    await sdk.close()
    assert len(checks) == 1


async def test_another_node_at_the_address_is_checked_before_it_gets_a_call(cluster, kind, checks):
    sdk = await restart_as(cluster, kind, Identity("node", "node-9"))
    await sdk("get_key", "payments")
    assert len(set(checks)) == 2
    assert sdk.client._shared.nodes["node-1"].main.proved == "node-9"
    await sdk.close()


@pytest.mark.parametrize("has_logged_in", [False, True])
async def test_a_second_cluster_with_the_same_ca_gets_no_call(cluster, kind, has_logged_in):
    revisions = [0]

    def list_endpoints(*_):
        return cluster_pb2.ListEndpointsResponse(header=header(revisions[-1]))

    sdk = await restart_as(cluster, kind, Identity("node", "node-9"))
    if has_logged_in:  # new credentials replace all connections
        sdk.client._forget_ports()
    cluster.on_all("ClusterService/ListEndpoints", cluster_pb2.ListEndpointsRequest, list_endpoints)
    before = cluster.total(GET)
    with pytest.raises(errors.RevisionNotReached, match="another cluster has its address"):
        await sdk("get_key", "payments", timeout=patient(3))
    assert cluster.total(GET) == before

    revisions.append(1)  # so it was a new member, which has caught up
    await sdk("get_key", "payments")
    await sdk.close()


async def test_a_renewed_node_that_cannot_name_the_members_is_used_again(cluster, kind):
    def refuse(*_):
        raise Refuse("UNIMPLEMENTED", grpc.StatusCode.UNIMPLEMENTED)  # as a crypto port does

    sdk = await restart_as(cluster, kind, Identity("node", "node-9"))
    cluster.on_all("ClusterService/ListEndpoints", cluster_pb2.ListEndpointsRequest, refuse)
    await sdk("get_key", "payments")
    await sdk.close()


async def test_a_cluster_of_another_name_gets_calls_only_after_a_restore(cluster, kind):
    response = cluster_pb2.ListEndpointsResponse(header=header(500), cluster_id="staging")
    sdk = await restart_as(cluster, kind, Identity("node", "node-9"))
    sdk.client._shared.directory.cluster_id = "production"
    cluster.on_all("ClusterService/ListEndpoints", cluster_pb2.ListEndpointsRequest, lambda *_: response)
    before = cluster.total(GET)
    await sdk("list_nodes", timeout=1)  # it asks for the members, as a poll does
    with pytest.raises(errors.RevisionNotReached, match="the cluster staging has taken the address of node-1"):
        await sdk("get_key", "payments", timeout=patient(1))
    assert cluster.total(GET) == before

    response.header.history = 1
    await sdk("get_key", "payments")
    await sdk.close()


async def test_a_server_of_the_same_ca_at_the_address_gets_no_call(cluster, kind):
    sdk = await restart_as(cluster, kind, Identity("kme", "kme-1"))
    before = cluster.total(GET)
    with pytest.raises(errors.Unavailable, match="is not a node"):
        await sdk("get_key", "payments", timeout=patient(2))
    await sdk.close()
    assert cluster.total(GET) == before


async def test_grpc_never_gets_an_empty_root(cluster):
    """It would trust the public CAs instead."""
    with pytest.raises(errors.Unavailable, match="certificates changed"):
        credentials.Credentials(cluster.profile()).trust([])


async def test_a_check_under_an_earlier_ca_opens_no_channel(cluster, kind, checks, monkeypatch):
    monkeypatch.setattr(credentials, "CHECK_INTERVAL_S", 0)
    profile = replace(cluster.profile(), endpoints={"node-1": cluster.endpoints["node-1"]})
    sdk = Sdk(profile, kind)
    check = credentials.node_certificate

    def change_the_ca_once(*arguments, **options):
        if not checks:
            profile.ca.write_bytes(profile.ca.read_bytes() + b"\n")
            sdk.client._look_for_changes(time.monotonic())
        return check(*arguments, **options)

    monkeypatch.setattr(credentials, "node_certificate", change_the_ca_once)
    await sdk("get_key", "payments")
    await sdk.close()
    assert len(checks) == 2
