"""What an episode works with."""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, field

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.episodes.budget import FaultBudget
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.sites import Link
from qkms_chaos.simulation.cluster.workload.encryptors import Encryptors
from qkms_chaos.simulation.cluster.workload.workload import Workload
from qkms_client.types.roots import RecoveryShares


@dataclass
class RunContext:
    """What all episodes of a run share.

    Attributes:
        kept_sealed: The nodes that operators do not unseal now.
        busy: The machines that are joining, leaving or being rebuilt.
        removed_links: The links that operators leave out of their declarations now.
        backups: The backup files saved so far.
        shares: The recovery shares, by recovery set.
    """

    cluster: Cluster
    workload: Workload
    budget: FaultBudget
    encryptors: Encryptors | None = None
    kept_sealed: Counter[Host] = field(default_factory=Counter)
    busy: set[Host] = field(default_factory=set)
    removed_links: Counter[Link] = field(default_factory=Counter)
    backups: list[bytes] = field(default_factory=list)
    shares: dict[str, tuple[str, ...]] = field(default_factory=dict)
    declaring: asyncio.Lock = field(default_factory=asyncio.Lock)

    def keep_shares(self, made: RecoveryShares) -> None:
        """Stores new shares, as `qkms recovery init` does before they take effect."""
        self.shares[made.set_id] = made.texts


@dataclass
class EpisodeContext:
    """One episode: it concerns `host`, and lasts `seconds`."""

    run: RunContext
    host: Host
    seconds: float
    rng: random.Random

    def __post_init__(self) -> None:
        self.cluster = self.run.cluster
        self.budget = self.run.budget
        self._end = self.cluster.runtime.now + self.seconds

    @property
    def is_over(self) -> bool:
        """True once its time has passed."""
        return self.cluster.runtime.now >= self._end

    async def wait(self) -> None:
        """Returns when its time has passed."""
        await asyncio.sleep(self._end - self.cluster.runtime.now)

    def trace(self, what: str, details: object = "") -> None:
        """Adds a line to the timeline."""
        self.cluster.runtime.trace("world", what, details)
