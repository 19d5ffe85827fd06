"""The column ROOT tells an operator whether a member could serve every key."""

from qkms_client.cli.commands.cluster.members import describe_roots
from qkms_client.types import Member


def test_the_active_root_alone_is_not_enough():
    members = [Member("n", "n:9201", True, holds_root=8 in held, epochs=held) for held in [(7, 8), (8,), (7,)]]
    assert [describe_roots(each, members) for each in members] == ["yes", "partly", "no"]
