"""Calls that are counted together give the series of a histogram that sees one at a time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import Histogram

from qkms_node.telemetry.metrics import _FAST_S, Metrics


@given(st.lists(st.sampled_from(_FAST_S) | st.floats(0, 10), min_size=1))
def test_durations_fall_into_the_same_buckets(seconds):
    metrics = Metrics()
    plain = Histogram("qkms_rpc_duration_seconds", "", buckets=_FAST_S, registry=None)
    metrics.calls_ended("Service/Method", "OK", "none", seconds)
    for each in seconds:
        plain.observe(each)
    for name, labels, value, *_ in plain.collect()[0].samples:
        if not name.endswith("_created"):
            found = metrics.registry.get_sample_value(name, labels | {"method": "Service/Method"})
            assert found == pytest.approx(value)
