"""Limits of request fields, and the messages that state them."""

import pytest
from google.protobuf.duration_pb2 import Duration

from qkms_node.api.convert import fields
from qkms_node.errors import InvalidField


@pytest.mark.parametrize(("asked", "given"), [(0, 100), (1, 1), (1000, 1000), (1001, 1000), (2**31 - 1, 1000)])
def test_a_page_size_is_limited_to_1000(asked: int, given: int) -> None:
    assert fields.page_size(asked) == given


def test_a_negative_page_size_is_refused() -> None:
    with pytest.raises(InvalidField, match="page_size"):
        fields.page_size(-1)


@pytest.mark.parametrize(
    ("milliseconds", "text"),
    [
        (0, "0 seconds"),
        (250, "0.25 seconds"),
        (1_000, "1 second"),
        (5_400_000, "1 hour 30 minutes"),
        (2_592_000_001, "30 days 0.001 seconds"),
        (-60_000, "-1 minute"),
    ],
)
def test_durations_are_exact_and_readable(milliseconds: int, text: str) -> None:
    assert fields.duration_text(milliseconds) == text


def test_a_duration_out_of_range_is_refused_with_the_limit() -> None:
    day_ms = 86_400_000
    with pytest.raises(InvalidField, match="is 300 days; the maximum is 30 days"):
        fields.milliseconds("ttl", Duration(seconds=300 * 86_400), 1_000, 30 * day_ms)
    with pytest.raises(InvalidField, match="is 0 seconds; the minimum is 1 second"):
        fields.milliseconds("ttl", Duration(), 1_000, 30 * day_ms)
    assert fields.milliseconds("ttl", Duration(seconds=86_400), 1_000, day_ms) == day_ms


@pytest.mark.parametrize("host", ["node-4..example", ".example", "n" * 64, "[::1", ""])
def test_an_address_needs_a_possible_host(host: str) -> None:
    with pytest.raises(InvalidField, match="raft_address"):
        fields.address("raft_address", f"{host}:9101")


@pytest.mark.parametrize("host", ["node-4", "node_4.example.", "10.0.0.4", "[fd00::4]"])
def test_names_and_numbers_are_addresses(host: str) -> None:
    assert fields.address("raft_address", f"{host}:9101") == f"{host}:9101"
