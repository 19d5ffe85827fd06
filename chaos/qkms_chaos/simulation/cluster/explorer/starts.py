"""The clusters from which the explorer starts."""

from dataclasses import dataclass, replace

from qkms_chaos.simulation.cluster.plan import Plan
from qkms_chaos.simulation.cluster.sites import Sites


@dataclass(frozen=True)
class Start:
    """A cluster before its first explored step.

    Attributes:
        steps: The steps that lead there. The cluster comes to rest after each.
        event: If set, the exploration begins at this event of the founding, before the cluster has a key.
    """

    plan: Plan
    steps: tuple[str, ...] = ()
    event: str = ""


def _plan(sites: str, links: str = "") -> Plan:
    return Plan(sites=Sites.parse(sites, links), policy="pqc_only", heartbeat_ms=200, round_trip_ms=4)


_WITNESS = _plan("a:1 b:2 w:3!", "a-b")
_WITH_SPARE = _plan("a:1 b:2,+4 w:3!", "a-b")

STARTS = {
    "one": Start(_plan("a:1,+2"), ("add:2",)),
    "moved": Start(_plan("a:1,+2,+3"), ("add:2", "promote:2", "remove:1", "add:3")),
    "three": Start(_plan("a:1,2,3")),
    "witness": Start(_WITNESS),
    "passphrase": Start(replace(_WITNESS, seal="typed passphrase")),
    "qkd": Start(replace(_WITNESS, policy="require_qkd")),
    "growing": Start(_WITH_SPARE, ("add:4",)),
    "elected": Start(_WITH_SPARE, event="consensus.leading"),
    "raised": Start(_WITH_SPARE, event="RaiseVersion"),
    "founded": Start(_WITH_SPARE, event="BootstrapMembers"),
}
