"""Adds and removes members during a load, and records the changes in its history."""

import time
from collections.abc import Callable
from functools import partial

from qkms_chaos.checking.history import Op, Outcome, Recorder
from qkms_client.errors import MemberNotReady
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World

PROMOTED_S = 20.0


class MemberChanges:
    """Without a `recorder`, changes are not recorded."""

    def __init__(self, world: World, recorder: Recorder | None) -> None:
        self._world = world
        self._recorder = recorder

    def add(self, node: str) -> None:
        """Lets a spare node join as a learner, and promotes it.

        Raises WaitExpired and the errors of `Cluster.add_node`.
        """
        self._record("add", node, lambda: self._world.cluster.add_node(node))
        promoted = partial(wait_for, f"{node} to be promoted", lambda: self._promote(node), PROMOTED_S)
        self._record("promote", node, promoted)

    def remove(self, node: str) -> None:
        """Removes the node and stops it. Raises WaitExpired."""
        self._record("remove", node, lambda: self._world.cluster.remove_node(node))

    def _record(self, call: str, member: str, do: Callable[[], object]) -> None:
        begin, outcome = time.monotonic(), Outcome.UNKNOWN
        try:
            do()
            outcome = Outcome.OK
        finally:
            if self._recorder is not None:
                self._recorder.add(Op("nemesis", call, member, begin, time.monotonic(), outcome))

    def _promote(self, node: str) -> None:
        try:
            self._world.operator.promote_member(node)
        except MemberNotReady as error:
            raise NotYet(str(error)) from None
