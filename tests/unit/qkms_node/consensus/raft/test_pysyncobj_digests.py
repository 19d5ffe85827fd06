"""Digests of the PySyncObj methods that qkms overrides or relies on, so that an upgrade forces a review.

If this test fails, read the changed method and compare it with the code that overrides or calls it. The
docstring of the override names the defects it fixes (see
docs/internals/decisions/pysyncobj.md). Then update the digest.
"""

import hashlib
import inspect
from importlib.metadata import version

import pytest
from pysyncobj import SyncObj

from qkms_node.consensus.raft.raft import Raft

OVERRIDDEN = {
    "_SyncObj__onMessageReceived": "ddfe34b6c0282179",
    "_SyncObj__sendAppendEntries": "9cb9073128c392fa",
    "_checkCommandsToApply": "a386a8079361d204",
    "_SyncObj__applyLogEntries": "073db677773b5a2d",
    "_SyncObj__tryLogCompaction": "c2f8a0ec14cc7312",
    "_SyncObj__onBecomeLeader": "5a3fd97bc17dc1cf",
    "_SyncObj__connectedToAnyone": "acd40e9e3ac6c4cc",
    "_SyncObj__setCurrentTerm": "0ad5bf456ac06bd3",
    "_SyncObj__generateRaftTimeout": "92ed37d3620e781a",
    "_applyCommand": "827f207d515b2d64",
}
RELIED_ON = {
    "__init__": "09df12cd7fd7d727",
    "_onTick": "cc9eb08232d005ba",
    "_doDestroy": "8a6c9f892614a4b9",
    "_SyncObj__setState": "2c1f239f7bd79b39",
    "_SyncObj__onLeaderChanged": "53b7685e1d897887",
    "_SyncObj__getEntries": "e29c4b33293b2101",
    "_SyncObj__getCurrentLogIndex": "e5af22ca246686bd",
    "_SyncObj__getCurrentLogTerm": "1cb8867e6a13d397",
    "_SyncObj__onNodeConnected": "2655afb481b4c69b",
    "_SyncObj__onNodeDisconnected": "a81c0475ba2218cc",
}


def digest(name: str) -> str:
    return hashlib.sha256(inspect.getsource(getattr(SyncObj, name)).encode()).hexdigest()[:16]


@pytest.mark.parametrize(("name", "expected"), [*OVERRIDDEN.items(), *RELIED_ON.items()])
def test_the_library_method_has_not_changed(name: str, expected: str) -> None:
    assert digest(name) == expected, f"SyncObj.{name} changed in PySyncObj {version('pysyncobj')}: review it"


def test_every_override_has_a_digest() -> None:
    """Includes __tryLogCompaction, which would fork and pickle the whole object (defect P)."""
    overridden = {
        name
        for name in vars(Raft)
        if name in vars(SyncObj) and not (name.startswith("__") and name.endswith("__"))
    }
    assert overridden == set(OVERRIDDEN)


def test_the_engine_never_unpickles() -> None:
    """Defect N: every method that loads pickles is overridden, or called only by overridden methods."""
    unpickling = {
        name
        for name, f in vars(SyncObj).items()
        if inspect.isfunction(f) and "pickle.loads" in inspect.getsource(f)
    }
    assert unpickling == {
        "_SyncObj__doApplyCommand",  # called only by __applyLogEntries
        "_SyncObj__onMessageReceived",
        "_SyncObj__parseChangeClusterRequest",  # called by overridden methods and the one above
    }
    callers = {
        name
        for name, f in vars(SyncObj).items()
        if inspect.isfunction(f)
        and name not in unpickling
        and (
            "self.__doApplyCommand(" in inspect.getsource(f)
            or "self.__parseChangeClusterRequest(" in inspect.getsource(f)
        )
    }
    assert callers <= set(OVERRIDDEN)
