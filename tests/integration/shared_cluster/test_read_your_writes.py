"""A follower never refuses a call because it lacks the write that the caller has just made at the leader."""

from dataclasses import replace

import pytest

from qkms_client import Client

pytestmark = pytest.mark.cluster


def test_enabled_key_encrypts_at_once(healthy, new_key_id):
    leader, profile, key = healthy.observer.wait_leader(), healthy.payments.profile, new_key_id()
    endpoints = {node: profile.endpoints[node] for node in (*healthy.others(leader), leader)}
    with Client(replace(profile, endpoints=endpoints)) as client:
        client.create_key(key)
        for _ in range(20):
            client.disable_key(key)
            client.enable_key(key)
            assert client.encrypt(key, b"x").version == 1
