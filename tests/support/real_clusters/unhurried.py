"""Node configuration for tests of a cluster's decisions, which must not depend on how busy the machine is."""

RAFT = {
    "election_timeout_min_ms": 3_000,
    "election_timeout_max_ms": 5_000,
    "leader_fallback_ms": 3_000,
}
"""The leader stays leader until it is stopped, however late its heartbeats are."""

TIMING = {name.removesuffix("_ms") + "_s": ms / 1000 for name, ms in RAFT.items()}
"""The same as arguments of the engine's `Timing`, for tests in which every proposal must succeed.

If a leader is deposed because it stood still, the outcome of proposals that were forwarded to it is unknown.
"""

QKD: dict[str, object] = {"poll_ms": 300, "timeout_ms": 60_000}
"""Links are polled often, but a slow KME does not count as down."""
