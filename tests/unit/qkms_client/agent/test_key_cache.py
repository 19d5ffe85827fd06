"""The plugin's cache of wrapping keys, after more starts and rotations than it has room for."""

import pytest

from qkms_client.agent.kubernetes import key_cache
from qkms_client.testing import MemoryServer


@pytest.mark.node
@pytest.mark.slow
def test_the_least_recently_used_key_makes_room(monkeypatch):
    monkeypatch.setattr(key_cache, "MAX_KEYS", 2)
    with MemoryServer() as server, server.client("plugin") as kms:
        kms.create_key("etcd")
        keys = [kms.encrypt("etcd", bytes(32)).ciphertext for _ in range(3)]
        cache = key_cache.KeyCache(kms, "keys/etcd", None, pytest.fail)
        for number in (0, 1, 0, 2):
            cache.add(keys[number], bytes(32))
        assert list(map(cache.holds, keys)) == [True, False, True]
