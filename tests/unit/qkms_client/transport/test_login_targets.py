"""Where a client logs in, given what it has learned about the members."""

import random

from qkms.v1 import cluster_pb2
from qkms_client.transport.identity.login_targets import list_targets
from qkms_client.transport.members.directory import Directory
from qkms_client.transport.members.endpoint import Endpoint, read_endpoints
from qkms_client.transport.members.member_file import dump_members, load_members
from qkms_client.transport.members.node import Nodes
from qkms_client.transport.members.routing import Router

ENDPOINTS = {"old": "old:9201"}


def learn(**members):
    directory = Directory(Router(Nodes(ENDPOINTS)), random.Random(1))
    directory.record_members({"old": Endpoint("old:9201")}, 1, "test")
    directory.record_members(members, 5, "test")
    return directory


def list_addresses(directory, *listed):
    return [(each.address, each.node) for each in list_targets(listed, directory, random.Random(1))]


def test_a_load_balancer_stays_first_and_a_machine_that_has_left_comes_last():
    directory = learn(new=Endpoint("new:9201", enrol_address="login.new:7000"))
    assert list_addresses(directory, "old:9203", "balancer:443") == [
        ("balancer:443", ""),
        ("login.new:7000", "new"),
        ("old:9203", ""),
    ]


def test_each_kind_of_member():
    directory = learn(
        old=Endpoint("old:9201", enrol_address="old:443"),
        wildcard=Endpoint("[fd00::1]:9201", enrol_address="[::]:7000"),
        without=Endpoint("without:9201", enrol_address=""),
        silent=Endpoint("silent:9211"),
        foreign=Endpoint("foreign:9201"),
    )
    directory.confirm("foreign", "another")
    assert list_addresses(directory, "old:443") == [
        ("old:443", ""),
        ("[fd00::1]:7000", "wildcard"),
        ("silent:9213", "silent"),
        ("silent:443", "silent"),
    ]


def test_listeners_are_collected_from_all_lists_and_remembered_until_a_member_moves():
    def announce(sender, address, revision, **addresses):
        entries = [
            cluster_pb2.Endpoint(node_id=node, address=rpc, enrol_address=address if node == sender else None)
            for node, rpc in ({"a": "a:1", "b": "b:1"} | addresses).items()
        ]
        directory.record_members(
            read_endpoints(cluster_pb2.ListEndpointsResponse(endpoints=entries)), revision, ""
        )

    directory = learn()
    announce("a", "a:7", 9)
    announce("b", "b:8", 8)  # from a node that lags
    assert dump_members(directory)["enrolment"] == {"a": "a:7", "b": "b:8"}
    announce("a", "", 10, b="moved:1")
    load_members(restarted := Directory(Router(Nodes(ENDPOINTS)), random.Random(1)), dump_members(directory))
    assert {node: one.enrol_address for node, one in restarted.members.items()} == {"a": "", "b": None}
