"""Timing, limits and identity files of a replica.

Times are in seconds and sizes in bytes. The election timeouts and the leader's fallback are lower bounds, which
`raft.timers` raises for distant or slow members.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from qkms.tls import Chain

KIB = 1024
MIB = 1024 * KIB


class SettingsRejected(ValueError):
    """Two settings contradict each other; the message names both and the rule."""

    code = "CONSENSUS_SETTINGS"


@dataclass(frozen=True)
class Tls:
    """The PEM files of this member, and the rules for its TLS connections to other members.

    Attributes:
        ca: The cluster's CA.
        trust_domain: The host part of the members' SPIFFE ids.
        require_hybrid: Whether to refuse a classical key exchange.
        explain_refusal: Takes a peer's id and its verified chain. Returns the reason to refuse that peer now, or
            "" to accept it.
        is_known: Takes the same. Returns whether the peer's address may be learnt from its connection.
    """

    ca: Path
    certificate: Path
    private_key: Path
    trust_domain: str = "qkms.dev"
    require_hybrid: bool = False
    explain_refusal: Callable[[str, Chain], str] = field(default=lambda _peer, _chain: "", compare=False)
    is_known: Callable[[str, Chain], bool] = field(default=lambda _peer, _chain: True, compare=False)


@dataclass(frozen=True)
class Timing:
    """Timeouts and intervals of elections, heartbeats and connections.

    `leader_fallback_s`: a leader steps down when no majority has answered it for this long.
    `background_barrier_s`: how often a node renews its freshness when there are no reads. `idle_s`: a connection
    that is silent for this long is closed. `bootstrap_delay_s`, `rejoin_timeout_s`: see `raft.bootstrap`.
    """

    election_timeout_min_s: float = 0.15
    election_timeout_max_s: float = 0.45
    heartbeat_s: float = 0.04
    leader_fallback_s: float = 0.3
    background_barrier_s: float = 0.2
    handshake_s: float = 3.0
    reconnect_min_s: float = 0.05
    reconnect_max_s: float = 1.0
    idle_s: float = 2.0
    bootstrap_delay_s: float = 0.0
    rejoin_timeout_s: float = 10.0

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_s * 3 < self.election_timeout_min_s < self.election_timeout_max_s:
            raise SettingsRejected(
                "the election timeouts must satisfy 3 x heartbeat < min < max, got "
                f"heartbeat {self.heartbeat_s}, min {self.election_timeout_min_s}, "
                f"max {self.election_timeout_max_s}"
            )
        if self.leader_fallback_s <= self.heartbeat_s:
            raise SettingsRejected(
                f"leader_fallback ({self.leader_fallback_s}) must be longer than heartbeat ({self.heartbeat_s})"
            )


@dataclass(frozen=True)
class LinkEncryption:
    """Settings for encrypting the traffic between members under QKD keys, inside TLS.

    Attributes:
        required: Whether a route without QKD keys carries no traffic, unless the peer is exempt.
        rekey_s: A key is replaced after this time, as soon as another one is available.
        rekey_bytes: A key is also replaced once this much was encrypted under it.
        retry_min_s: The first delay before a key is requested again after a failure.
        retry_max_s: The longest such delay.
        answer_s: How long the peer has to accept a key.
        late_s: For how long a new key is offered again while it has not reached the peer's KME.
    """

    required: bool = False
    rekey_s: float = 3600.0
    rekey_bytes: int = 1024 * MIB
    retry_min_s: float = 0.5
    retry_max_s: float = 15.0
    answer_s: float = 10.0
    late_s: float = 5.0


@dataclass(frozen=True)
class Limits:
    """Bounds on memory, messages and disk.

    Attributes:
        entry_bytes: Proposals are combined into one entry up to this size. A single command may be larger, up to
            `command_bytes`.
        entries_in_flight: The maximum number of uncommitted entries on a leader. Further proposals wait, and so
            are combined into one entry.
        window_bytes: How much of the log is sent ahead to one follower without an acknowledgement.
        window_messages: The same limit, as a number of messages.
        keep_entries: How many entries that a snapshot covers stay in the log, so that a follower that is slightly
            behind needs no snapshot.
        free_floor_bytes: Proposals are refused while less disk space than this is free.
    """

    command_bytes: int = 768 * KIB
    entry_bytes: int = 64 * KIB
    entries_in_flight: int = 2
    queued_commands: int = 20_000
    queued_bytes: int = 32 * MIB
    forwards_in_flight: int = 4
    append_bytes: int = 256 * KIB
    window_bytes: int = 2 * MIB
    window_messages: int = 64
    frame_bytes: int = MIB
    peer_buffer_bytes: int = 8 * MIB
    snapshot_chunk_bytes: int = 128 * KIB
    snapshot_after_entries: int = 10_000
    snapshot_after_bytes: int = 32 * MIB
    keep_entries: int = 2_000
    segment_bytes: int = 16 * MIB
    free_floor_bytes: int = 64 * MIB
    apply_slice_s: float = 0.02
