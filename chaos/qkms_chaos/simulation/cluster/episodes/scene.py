"""What an episode works with."""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, field

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.episodes.tolerance import Tolerance
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.workload.workload import Workload


@dataclass
class Stage:
    """What all episodes of a run share.

    `kept_sealed`: nodes that operators do not unseal now. `busy`: machines that are joining, leaving or rebuilt.
    """

    cluster: Cluster
    workload: Workload
    tolerance: Tolerance
    kept_sealed: Counter[Host] = field(default_factory=Counter)
    busy: set[Host] = field(default_factory=set)


@dataclass
class Scene:
    """One episode: it concerns `host`, and lasts `seconds`."""

    stage: Stage
    host: Host
    seconds: float
    rng: random.Random

    def __post_init__(self) -> None:
        self.cluster, self.tolerance = self.stage.cluster, self.stage.tolerance
        self._end = self.cluster.runtime.now + self.seconds

    @property
    def is_over(self) -> bool:
        """True once its time has passed."""
        return self.cluster.runtime.now >= self._end

    async def wait(self) -> None:
        """Returns when its time has passed."""
        await asyncio.sleep(self._end - self.cluster.runtime.now)

    def say(self, what: str, details: object = "") -> None:
        """Adds a line to the timeline."""
        self.cluster.runtime.trace("world", what, details)
