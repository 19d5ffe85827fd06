"""The common part of all simulated nodes, whatever their engine: a process that starts, pauses and dies.

In each round a node handles received events, runs its engine once, and is checked by the oracles. The next round
is due when the engine asks for it or when something arrives. Each start is a new process; pending calls of the
previous one are lost without an answer.
"""

import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from qkms_chaos.simulation.agenda import NodeClock
from qkms_chaos.simulation.disk import Disk, Killed
from qkms_chaos.simulation.newcomers import is_newcomer
from qkms_chaos.simulation.oracles import LogEntry
from qkms_chaos.simulation.state import Command, Effects
from qkms_node.consensus.model.change_rules import Change

if TYPE_CHECKING:
    from qkms_chaos.simulation.world import World


@dataclass(frozen=True)
class Ended:
    """The end of a proposal. `definite`: it certainly has no effect. `index`: where it took effect."""

    index: int | None
    definite: bool
    why: str


_THIS_PACKAGE = str(Path(__file__).parent)
ARRIVAL_S = 0.001  # events within this time are handled in one round
OnEnded = Callable[[Ended], None]
OnChanged = Callable[[bool], None]
OnBarrier = Callable[[int | None], None]


def _where(killed: Killed) -> str:
    """The functions of the code under test that were running."""
    frames = traceback.extract_tb(killed.__traceback__)
    return " in " + " > ".join(f.name for f in frames if not f.filename.startswith(_THIS_PACKAGE))


class Node(ABC):
    """One member. Subclasses provide the engine.

    `writes_by_round`: the disk matches memory at the end of a round, not after each change.
    """

    writes_by_round = True

    def __init__(self, world: World, name: str, disk: Disk, clock: NodeClock) -> None:
        self.world = world
        self.name = name
        self.disk = disk
        self.clock = clock
        self.running = False
        self.paused = False
        self._loaded = False
        self.run = 0  # number of the current process
        self.joining = name not in world.initial_members
        self.went_back_to = 0  # `whole_ns` of the image that its disk was reverted to
        self.died = ""  # reason for the end of the previous process
        self.machine = Effects(self._applied)
        self._inbox: list[Callable[[], None]] = []
        self._due: float | None = None
        self._due_number = 0

    @property
    def is_newcomer(self) -> bool:
        """True if its disk is new or was reverted, and it has not caught up."""
        return is_newcomer(self.disk, self.went_back_to)

    @property
    def reachable(self) -> bool:
        return self.running and not self.paused

    def admits(self, peer: str) -> bool:
        """True if it accepts a connection to `peer`."""
        return True

    # Process.

    def start(self) -> None:
        """Starts a new process, which loads the disk."""
        if self.running:
            return
        self.run += 1
        self.running = True
        self.paused = False
        self.disk.dead = False
        self._inbox.clear()
        self.machine = Effects(self._applied)
        self._loaded = False
        self._guarded(self._start)

    def _start(self) -> None:
        self.load()
        self._loaded = True
        self.world.oracles.doing = f"start, {self.died}"
        self.world.oracles.started(self)
        self.world.trace_event(self.name, "started", f"term {self.term}, log to {self.entries[-1][1]}")
        self.plan(0.0)

    def kill(self, why: str, *, silently: bool = False) -> None:
        """Ends the process immediately. `silently`: the machine goes down too."""
        if not self.running:
            return
        self.running = self.paused = False
        self.disk.dead = True
        self.disk.changes_left = None
        self._due = None
        self._inbox.clear()
        self.world.calls.forget(self.disk)
        if self._loaded and self.writes_by_round:
            self.world.oracles.died(self)
        self.discard()
        self.died = why
        self.world.trace_event(self.name, "died", why)
        self.world.network.vanish(self.name, silently=silently)

    def pause(self) -> None:
        """Pauses the process, like SIGSTOP."""
        if self.running:
            self.paused = True

    def resume(self) -> None:
        """Continues the process, like SIGCONT."""
        if self.paused:
            self.paused = False
            self._due = None
            self.plan(0.0)

    def local_time(self) -> float:
        """Time on the engine's clock."""
        return self.clock.now()

    # Rounds.

    def post(self, action: Callable[[], None]) -> None:
        """Runs `action` at the start of the next round, if this process still exists then."""
        if self.running:
            self._inbox.append(action)
            self.plan(ARRIVAL_S)

    def plan(self, delay: float) -> None:
        """Schedules a round in `delay` seconds of true time, or earlier."""
        when = self.world.agenda.now + delay
        if self._due is not None and self._due <= when:
            return
        self._due = when
        self._due_number += 1
        number = self._due_number
        self.world.agenda.at(when, lambda: self._run_planned(number))

    def _run_planned(self, number: int) -> None:
        if number == self._due_number and self.reachable and self._due is not None:
            self._due = None
            self._guarded(self._round)

    def _round(self) -> None:
        inbox = self._inbox
        self._inbox = []
        for action in inbox:
            action()
        wait = self.tick()
        if not self.disk.dead:  # the engine may have swallowed `Killed`
            self.world.oracles.stepped(self)
            self.plan(wait / self.clock.rate)

    def _guarded(self, action: Callable[[], None]) -> None:
        with self.world.as_running(self):
            where = ""
            try:
                action()
            except Killed as killed:
                where = _where(killed)
            except Exception as error:
                self.fell(error)
                return
        if self.disk.dead and self.running:
            self.kill(f"killed at a write{where}")

    def _applied(self, index: int, time_ms: int, command: Command) -> None:
        if not self.disk.dead:
            self.world.oracles.applied(self.name, index, time_ms, command)

    # Called by the network.

    def refused(self, peer: str) -> None:  # noqa: B027
        """Does nothing: every machine knows from its start whether it joins."""

    def opened(self, peer: str, connection: int) -> None:
        self.post(lambda: self.peer_opened(peer, connection))

    def closed(self, peer: str) -> None:
        self.post(lambda: self.peer_closed(peer))

    def arrived(self, peer: str, connection: int, data: bytes) -> None:
        self.post(lambda: self.peer_sent(peer, connection, data))

    # Provided by the engine.

    @abstractmethod
    def load(self) -> None:
        """Creates the engine from the data on disk."""

    @abstractmethod
    def discard(self) -> None:
        """Discards the engine and all calls to it."""

    @abstractmethod
    def tick(self) -> float:
        """Runs one round of the engine; returns the seconds on its clock until the next one."""

    @abstractmethod
    def fell(self, error: Exception) -> None:
        """Handles an exception of the engine: expected under some faults, otherwise a breach."""

    @abstractmethod
    def propose(self, command: Command, timeout_s: float, ended: OnEnded) -> None:
        """Proposes a client's command; `ended` is not called if the process dies first."""

    @abstractmethod
    def barrier(self, timeout_s: float, ended: OnBarrier) -> None:
        """Requests a read barrier for a client; `ended` gets the index, or None."""

    @abstractmethod
    def change_members(self, change: Change, timeout_s: float, ended: OnChanged) -> None:
        """Requests a membership change for an operator; `ended` gets True if it is known to be in effect."""

    @abstractmethod
    def transfer_leadership(self, timeout_s: float) -> None:
        """Hands leadership to another node, if possible in time."""

    @abstractmethod
    def peer_opened(self, peer: str, connection: int) -> None: ...
    @abstractmethod
    def peer_closed(self, peer: str) -> None: ...
    @abstractmethod
    def peer_sent(self, peer: str, connection: int, data: bytes) -> None: ...

    # Observed by the oracles.

    @property
    @abstractmethod
    def leads(self) -> bool: ...
    @property
    @abstractmethod
    def leader(self) -> str | None: ...
    @property
    @abstractmethod
    def term(self) -> int: ...
    @property
    @abstractmethod
    def voters(self) -> frozenset[str]:
        """The voters according to its own log."""

    @property
    @abstractmethod
    def learners(self) -> frozenset[str]:
        """The learners according to its own log."""

    @property
    @abstractmethod
    def entries(self) -> Sequence[LogEntry]: ...
    @property
    @abstractmethod
    def commit_index(self) -> int: ...
    @property
    @abstractmethod
    def applied_index(self) -> int: ...
    @property
    @abstractmethod
    def stored(self) -> bool: ...

    @property
    def digest(self) -> bytes:
        return self.machine.digest
