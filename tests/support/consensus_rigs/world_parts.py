"""Parts of a simulated world: members, their state machine, the shared history and pending calls."""

import hashlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

from qkms_node.consensus.model.settings import Limits
from qkms_node.consensus.raft.proposals import Proposal
from qkms_node.consensus.raft.raft import Raft
from qkms_node.consensus.raft.reads import Waiter

TINY = Limits(
    entry_bytes=200,
    append_bytes=300,
    window_bytes=600,
    window_messages=3,
    snapshot_after_entries=12,
    keep_entries=3,
    snapshot_chunk_bytes=300,
    segment_bytes=2_000,
    free_floor_bytes=1_000,
)


@dataclass
class History:
    """The commands applied anywhere, as one chain; positions count commands."""

    chain: list[bytes] = field(default_factory=lambda: [b""])
    commands: list[bytes] = field(default_factory=list)

    def add(self, position: int, digest: bytes, command: bytes) -> None:
        if position < len(self.chain):
            assert self.chain[position] == digest, f"two histories at command {position}: {command!r}"
        else:
            self.chain.append(digest)
            self.commands.append(command)


class Machine:
    """A state machine that only records its history."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.count = 0
        self._digest = b""
        self.time_ms = 0

    def apply(self, index: int, time_ms: int, command: bytes) -> bytes:
        assert time_ms >= self.time_ms, "time went back"
        self.time_ms = time_ms
        self.count += 1
        self._digest = hashlib.sha256(self._digest + time_ms.to_bytes(8, "big") + command).digest()
        self.history.add(self.count, self._digest, command)
        return command + b"!"

    def snapshot(self) -> Iterable[bytes]:
        numbers = [number.to_bytes(8, "big") for number in (self.count, self.time_ms)]
        return [*numbers, self._digest, *(b"filling" for _ in range(200))]

    def restore(self, chunks: Iterable[bytes]) -> Callable[[], Iterable[object]]:
        first, second, digest, *_ = chunks
        count, time_ms = int.from_bytes(first, "big"), int.from_bytes(second, "big")
        assert self.history.chain[count] == digest, "a snapshot of another history"

        def install() -> Iterable[object]:
            self.count = count
            self.time_ms = time_ms
            self._digest = digest
            return ()

        return install


@dataclass
class SimulatedMember:
    """One member. `next_tick`: when it runs next. `sleeps_until`: end of a pause."""

    id: str
    folder: Path
    raft: Raft | None = None
    machine: Machine | None = None
    next_tick: float = 0.0
    sleeps_until: float = 0.0
    clock_error_ms: int = 0
    free_bytes: int = 2**40
    routes: dict[str, int] = field(default_factory=dict)  # peer -> connection number, as seen by this member
    background: list[tuple[float, Callable[[], None]]] = field(default_factory=list)


@dataclass
class Call:
    """A client's proposal or read. `floor`: number of acknowledged commands when a read began."""

    item: Proposal | Waiter
    node: str
    floor: int
