"""What a seed decides about a cluster before it starts: its size, network and configuration. Pure."""

import random
from dataclasses import dataclass, field
from typing import Literal

from qkms_chaos.simulation.cluster.qkd.network import QkdPlan, draw_qkd_plan

Policy = Literal["require_qkd", "prefer_qkd", "pqc_only"]
SealMode = Literal["keyfile", "passphrase", "typed passphrase", "peers"]


@dataclass(frozen=True)
class Plan:
    """`spares`: machines that may join later. `sync_ms`: the time of an fsync."""

    nodes: int = 3
    spares: int = 0
    policy: Policy = "require_qkd"
    seal: SealMode = "keyfile"
    round_trip_ms: int = 0
    heartbeat_ms: int = 100
    snapshot_after_entries: int = 10_000
    keep_entries: int = 0
    max_staleness_ms: int = 30_000
    anchor_every_ms: int = 60_000
    root_period_ms: int = 0
    sync_ms: float = 0.0
    qkd: QkdPlan = field(default_factory=QkdPlan)

    @property
    def machines(self) -> tuple[str, ...]:
        """The initial members, then the spares."""
        return tuple(f"node-{number}" for number in range(1, self.nodes + self.spares + 1))

    @property
    def election_timeout_ms(self) -> int:
        """The shortest election timeout, as an operator would set it for this network."""
        return max(self.heartbeat_ms * 15 // 4, 3 * self.round_trip_ms)

    def __str__(self) -> str:
        links = "" if self.policy == "pqc_only" else f" ({self.qkd.describe()})"
        return (
            f"{self.nodes} nodes, {self.policy}{links}, seal {self.seal}, round trip {self.round_trip_ms} ms, "
            f"heartbeat {self.heartbeat_ms} ms, snapshot after {self.snapshot_after_entries} entries, "
            f"staleness bound {self.max_staleness_ms} ms"
        )


def draw_plan(rng: random.Random) -> Plan:
    """Small clusters are the most likely: they cost the least, and reach their limits soonest."""
    [nodes] = rng.choices(range(1, 8), (10, 9, 58, 7, 11, 2, 3))
    policies: tuple[Policy, ...] = ("require_qkd", "require_qkd", "prefer_qkd", "prefer_qkd", "pqc_only")
    seals: tuple[SealMode, ...] = ("keyfile", "keyfile", "passphrase", "typed passphrase", "peers")
    seal, qkd = rng.choice(seals), draw_qkd_plan(rng)
    while seal == "peers" and qkd.prefetch:  # the configuration refuses both together
        qkd = draw_qkd_plan(rng)
    return Plan(
        nodes=nodes,
        spares=2 if nodes == 1 else 1,
        policy=rng.choice(policies),
        seal=seal,
        round_trip_ms=rng.choice((0, 0, rng.randint(1, 40), rng.randint(40, 300), rng.randint(40, 300))),
        heartbeat_ms=rng.choice((40, 100, 100, 200, 200, 200) if nodes <= 3 else (100, 200, 200)),
        snapshot_after_entries=rng.choice((1, 1, 1, 4, 20, 10_000, 10_000)),
        keep_entries=rng.choice((0, 0, 0, 5)),
        max_staleness_ms=rng.choice((2_000, 3_000, 30_000)),
        anchor_every_ms=rng.choice((5_000, 60_000, 60_000)),
        sync_ms=rng.choice((0.0, 0.1, 0.7)),
        qkd=qkd,
        root_period_ms=15_000 if rng.random() < 0.08 else 0,
    )
