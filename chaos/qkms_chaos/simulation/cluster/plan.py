"""What a seed decides about a cluster before it starts: its size, network and configuration. Pure.

A plan has 1 to 7 nodes, and a lasting round trip of up to 300 ms between sites. It also has the protocol and the
quirks of the KMEs. In half of the seeds, and by default in directed cases, KMEs speak the plain standard, and
nodes read the QBER from a separate gauge, if at all.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Literal

from qkms_chaos.simulation.cluster.qkd.plan import QkdPlan, draw_qkd_plan, place_apart
from qkms_chaos.simulation.cluster.sites import Sites, name_machines
from qkms_chaos.simulation.cluster.topologies import draw_sites

Policy = Literal["require_qkd", "prefer_qkd", "pqc_only"]
SealMode = Literal["keyfile", "passphrase", "typed passphrase", "peers"]


@dataclass(frozen=True)
class Plan:
    """The size, network and configuration of a simulated cluster.

    Attributes:
        spares: The number of machines that may join later.
        sites: The topology, which also decides `nodes` and `spares`. Without it, each node is a site.
        round_trip_ms: The round trip between sites.
        sync_ms: The time that an fsync takes.
    """

    nodes: int = 3
    spares: int = 0
    sites: Sites | None = None
    policy: Policy = "require_qkd"
    policies: Mapping[str, Policy] = field(default_factory=dict)
    """By node, where it differs from `policy`."""
    seal: SealMode = "keyfile"
    round_trip_ms: int = 0
    heartbeat_ms: int = 100
    default_timers: bool = False
    """Leaves heartbeats and elections as the product has them, instead of fitting them to the round trip."""
    snapshot_after_entries: int = 10_000
    eager_snapshots: bool = False
    """Takes them however short the log is, so that a node may catch up by a snapshot with no entry after it."""
    keep_entries: int = 0
    max_staleness_ms: int = 30_000
    anchor_every_ms: int = 60_000
    root_period_ms: int = 0
    sync_ms: float = 0.0
    logins: bool = False
    """Gives every node but the witnesses a CA and an enrolment listener."""
    crypto_port: bool = True
    """Gives every node but the witnesses a crypto port, as `qkms-node init` does."""
    qkd: QkdPlan = field(default_factory=QkdPlan)

    def __post_init__(self) -> None:
        if self.sites is not None:
            if self.qkd.topology != "mesh":
                raise ValueError("with sites, state links and relaying there, not as qkd.topology")
            object.__setattr__(self, "spares", len(self.sites.spares))
            object.__setattr__(self, "nodes", len(self.sites.site_of) - self.spares)

    @property
    def machines(self) -> tuple[str, ...]:
        """The initial members, then the spares."""
        return name_machines(self.nodes + self.spares)

    @cached_property
    def topology(self) -> Sites:
        """The true sites and links."""
        return self.sites or place_apart(self.qkd, self.machines)

    def get_policy(self, node: str) -> Policy:
        """The root policy in a node's configuration."""
        return self.policies.get(node, self.policy)

    @property
    def has_kmes(self) -> bool:
        """Whether any node's policy lets it contact a KME."""
        return any(self.get_policy(node) != "pqc_only" for node in self.machines)

    @property
    def election_timeout_ms(self) -> int:
        """The shortest election timeout, as an operator would set it for this network."""
        return max(self.heartbeat_ms * 15 // 4, 3 * self.round_trip_ms)

    def __str__(self) -> str:
        sites = f" ({self.sites.describe()})" if self.sites else ""
        policies = "".join(f", {node} {policy}" for node, policy in self.policies.items())
        links = f" ({self.qkd.describe()})" if self.has_kmes else ""
        timers = "default timers" if self.default_timers else f"heartbeat {self.heartbeat_ms} ms"
        return (
            f"{self.nodes} nodes{sites}, {self.policy}{policies}{links}, seal {self.seal}, "
            f"round trip {self.round_trip_ms} ms, {timers}, {'eager ' * self.eager_snapshots}snapshot after "
            f"{self.snapshot_after_entries} entries, "
            f"staleness bound {self.max_staleness_ms} ms{', logins' * self.logins}"
            f"{', no crypto port' * (not self.crypto_port)}"
        )


def draw_plan(rng: random.Random) -> Plan:
    """Draws a plan. Small clusters are the most likely, because they cost least and reach their limits soonest."""
    [nodes] = rng.choices(range(1, 8), (10, 9, 58, 7, 11, 2, 3))
    policies: tuple[Policy, ...] = ("require_qkd", "require_qkd", "prefer_qkd", "prefer_qkd", "pqc_only")
    seals: tuple[SealMode, ...] = ("keyfile", "keyfile", "passphrase", "typed passphrase", "peers")
    seal = rng.choice(seals)
    qkd = draw_qkd_plan(rng)
    while seal == "peers" and qkd.prefetch:  # the configuration refuses both together
        qkd = draw_qkd_plan(rng)
    policy = rng.choice(policies)
    sites = None
    differing = dict[str, Policy]()
    if rng.random() < 0.7:
        qkd = replace(qkd, topology="mesh", disjoint_routes=1)
        sites = draw_sites(rng, may_discover=qkd.protocol == "etsi014")
        nodes = len(sites.site_of) - len(sites.spares)
    if policy != "pqc_only" and rng.random() < 0.3:
        differing = {rng.choice(name_machines(nodes)): "prefer_qkd" if policy == "require_qkd" else "require_qkd"}
    round_trip_ms = rng.choice((0, 0, rng.randint(1, 40), rng.randint(40, 300), rng.randint(40, 300)))
    return Plan(
        nodes=nodes,
        spares=2 if nodes == 1 else 1,
        sites=sites,
        policy=policy,
        policies=differing,
        seal=seal,
        round_trip_ms=round_trip_ms,
        default_timers=round_trip_ms >= 40 and nodes <= 5 and rng.random() < 0.5,
        heartbeat_ms=rng.choice((40, 100, 100, 200, 200, 200) if nodes <= 3 else (100, 200, 200)),
        snapshot_after_entries=rng.choice((1, 1, 1, 4, 20, 10_000, 10_000)),
        keep_entries=rng.choice((0, 0, 0, 5)),
        max_staleness_ms=rng.choice((2_000, 3_000, 30_000)),
        anchor_every_ms=rng.choice((5_000, 60_000, 60_000)),
        sync_ms=rng.choice((0.0, 0.1, 0.7)),
        qkd=qkd,
        root_period_ms=15_000 if rng.random() < 0.08 else 0,
        # They lift the product's guard against a distant follower that chases ever newer snapshots.
        eager_snapshots=rng.random() < 0.7 and round_trip_ms < 100,
    )
