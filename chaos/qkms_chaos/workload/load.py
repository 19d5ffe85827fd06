"""Defines a load: the clients, their keys and operations, and the consistency levels they request. Pure."""

from dataclasses import dataclass
from datetime import timedelta

from qkms_chaos.checking.history import Value
from qkms_client import Consistency, bounded, linearizable
from qkms_client.consistency import STALE_OK

MAX_STALENESS = timedelta(seconds=2)

Named = tuple[dict[str, Value], Consistency | None]
"""A level as recorded in the history, and as passed to a call."""
LINEARIZABLE: Named = ({"level": "linearizable"}, linearizable())
BOUNDED: Named = ({"level": "bounded", "bound_ms": 1000}, bounded(timedelta(seconds=1)))
STALE: Named = ({"level": "stale_ok"}, STALE_OK)
OWN: Named = ({}, None)
"""No level: the key's own `max_staleness` applies."""


@dataclass(frozen=True)
class Load:
    """The number of clients of each kind, their keys, and the weight of rotations."""

    keys: tuple[str, ...] = ("chaos-1", "chaos-2", "chaos-3")
    roaming: int = 6
    bound: int = 2
    """Clients per node."""
    rotate: int = 12
    """Weight of rotations; the other operations together have a weight of 81."""
    staged: tuple[str, ...] = ()
    """Those of `keys` for which a dedicated client stages versions."""
    selected: int = 0
    """The number of further keys, which a dedicated client rotates as a selection."""
    watchers: int = 1
    seed: int = 1
    max_staleness: timedelta = MAX_STALENESS
    """The `max_staleness` of every key."""
    timeout_s: float | None = None
    """The time limit of each call, with the SDK's default limit for an attempt. By default, both are short."""
