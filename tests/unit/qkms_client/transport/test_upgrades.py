"""A cluster version that is too low needs an upgrade only if a member is known to be older."""

import pytest

from qkms_client import errors as e
from qkms_client.transport.failures.upgrades import unless_too_old


@pytest.mark.parametrize(
    ("message", "metadata", "expected"),
    [
        (
            "node-3 must run a newer release",
            {"required_version": "9", "older_members": "node-3"},
            e.UpgradeRequired,
        ),
        ("node-3 must be connected", {"required_version": "9", "older_members": ""}, e.NotCommitted),
        ("the cluster has 8: try again", {"required_version": "9"}, e.NotCommitted),
        ("the leader changed", {}, e.NotCommitted),
    ],
)
def test_only_an_older_member_ends_the_retries(message, metadata, expected):
    assert type(unless_too_old(e.NotCommitted(message, metadata=metadata), "CreateKey")) is expected
