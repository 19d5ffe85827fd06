"""The benchmark of handshakes runs with both algorithms."""

from qkms.pki.algorithms import ML_DSA, P256
from qkms_chaos.bench.clients.handshakes import bench_handshakes


def test_a_handshake_has_the_documented_size():
    costs = bench_handshakes(1)
    assert [round(costs[each]["bytes"], -3) for each in (P256, ML_DSA)] == [5_000, 32_000]
