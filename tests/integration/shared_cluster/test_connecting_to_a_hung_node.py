"""Threads of one blocking client whose preferred node accepts connections, but completes no TLS handshake."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from qkms_client import Client
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_first_calls_do_not_queue_for_a_node_that_hangs(healthy, new_key_id):
    """Each attempt to connect takes its whole time, and a client makes one connection to a node at a time."""
    key = new_key_id()
    known = healthy.payments.profile
    healthy.payments.create_key(key)
    healthy.observer.wait_agreement()
    leader = healthy.observer.wait_leader()
    hung = healthy.others(leader)[0]
    endpoints = {node: known.endpoints[node] for node in (hung, *healthy.others(hung))}
    profile = replace(
        known, pin_endpoints=True, endpoints=endpoints, timeout_s=patient(21), attempt_timeout_s=patient(3)
    )
    healthy.cluster.nodes[hung].pause()
    try:
        with Client(profile) as client, ThreadPoolExecutor(16) as pool:
            encrypted = list(pool.map(lambda _: client.encrypt(key, b"x"), range(16)))
    finally:
        healthy.cluster.nodes[hung].resume()
    assert hung not in {each.header.node_id for each in encrypted}
