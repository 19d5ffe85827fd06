"""What three nodes and three servers of Vault cost when one generator treats both alike."""

import time
from itertools import count
from uuid import uuid4

from qkms_chaos.bench.measure.figures import Cost
from qkms_chaos.bench.measure.load import Endpoint, measure, post
from qkms_chaos.bench.measure.machine import cpu_s, memory


def create_keys(endpoint: Endpoint, token: str, connections: int, seconds: float) -> Cost:
    """Creates keys through a transit API. Rotations would be unfair, because Vault rewrites every version."""
    requests = (post(endpoint.address, token, f"transit/keys/k{uuid4().hex}", {}) for _ in count())
    return measure(endpoint, [requests] * connections, seconds)


def stay_idle(endpoint: Endpoint, seconds: float) -> Cost:
    """Returns the cost of one second without calls."""
    before_s = sum(map(cpu_s, endpoint.pids))
    time.sleep(seconds)
    used_s = sum(map(cpu_s, endpoint.pids)) - before_s
    return Cost(1.0, used_s / seconds * 1e6, "", 1000.0, sum(memory(pid).peak_bytes for pid in endpoint.pids))
