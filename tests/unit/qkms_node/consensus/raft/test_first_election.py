"""Only a caller from outside the configuration proves that the cluster exists already."""

import pytest


@pytest.mark.parametrize(("caller", "elects"), [("n1", True), ("stranger", False)])
def test_a_call_before_the_first_tick(make_world, caller, elects):
    world = make_world(1)
    world.nodes["n3"].raft.bootstrap.note_unknown(caller)
    assert world.run(3, until=lambda: not world.newcomers()) == elects
