"""Node configuration for tests of a cluster's decisions, which must not depend on how busy the machine is."""

from pathlib import Path

from qkms_dev.cluster.config import overlay_file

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


def slow_elections(folder: Path) -> None:
    """Configures the nodes that `qkms-node init` wrote to `folder`; nodes that join later inherit it.

    For tests that type each command only once: some commands fail while there is no leader.
    """
    for config in folder.glob("*/node.toml"):
        overlay_file(config, {"node": {"raft": {**RAFT, "barrier_timeout_ms": 5_000}}}, "node")
