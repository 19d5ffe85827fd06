"""After SIGKILL of all nodes, their real disks still have the keys. tests/simulated/test_restarts.py has more."""

import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_keys_survive_sigkill_of_all_nodes(healthy, new_key_id):
    kms = healthy.payments
    key = new_key_id()
    cluster = healthy.cluster
    kms.create_key(key)
    encrypted = kms.encrypt(key, b"attack at dawn")
    kms.rotate_key(key)

    for node in cluster.nodes.values():
        node.kill()
    cluster.start_members(cluster.nodes)
    healthy.observer.wait_leader()
    healthy.observer.wait_root(1)

    assert kms.decrypt(key, encrypted).plaintext == b"attack at dawn"
    assert kms.rotate_key(key).version.version == 3
