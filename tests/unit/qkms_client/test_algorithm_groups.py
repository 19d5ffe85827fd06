"""The SDK groups the algorithms as the nodes do."""

import pytest

from qkms_client.types import algorithms
from qkms_node.keys import algorithms as of_nodes

GROUPS = ("SYMMETRIC", "MACS", "SIGNATURES", "PUBLIC_KEY_ENCRYPTION", "KEMS", "ENCRYPTION", "WITH_PUBLIC_KEY")


@pytest.mark.parametrize("group", GROUPS)
def test_a_group_has_the_same_algorithms_as_at_a_node(group):
    assert getattr(algorithms, group) == set(getattr(of_nodes, group))
