"""The search for secrets finds one at every alignment."""

import random
from itertools import product

from qkms_chaos.simulation.cluster.checks.haystack import Haystack


def test_a_needle_is_found_wherever_it_lies(monkeypatch):
    monkeypatch.setattr(f"{Haystack.__module__}._PLAIN_SEARCHES", 0)
    data = random.Random(0).randbytes(61)
    haystack = Haystack(data[:30])
    assert data not in haystack
    haystack.extend(data[30:])
    for start, length in product(range(len(data)), (6, 7, 8, 32)):
        needle = data[start : start + length]
        assert needle in haystack
        assert needle + b"other" not in haystack
