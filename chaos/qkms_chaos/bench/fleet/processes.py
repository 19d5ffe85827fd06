"""Starts the processes of a fleet's services, and collects their counts."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from multiprocessing import get_context
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from typing import Any

from qkms_chaos.bench.fleet.health import Tally, add_up
from qkms_chaos.bench.fleet.services import Query, Workload, run_services
from qkms_dev.cluster.process import ProcessDied

PROCESSES = 2


@dataclass(frozen=True)
class Fleet:
    """The pipes to the services' processes, by process id. Its methods raise ProcessDied."""

    pipes: dict[int, Pipe]

    def start(self, spread_s: float) -> None:
        """Starts each service at a random time within `spread_s`."""
        self._send(spread_s)

    def count(self, query: Query) -> Tally:
        """Returns what all services have seen since the last count."""
        self._send(query)
        return add_up(self.receive())

    def receive(self) -> list[Any]:
        """Waits for a message from each process."""
        try:
            return [pipe.recv() for pipe in self.pipes.values()]
        except EOFError, ConnectionError:
            raise ProcessDied("a process of the services has ended; it may have run out of memory") from None

    def _send(self, message: object) -> None:
        for pipe in self.pipes.values():
            with suppress(ConnectionError):  # `receive` reports it.
                pipe.send(message)


@contextmanager
def open_fleet(profiles: Sequence[Path], workload: Workload) -> Iterator[Fleet]:
    """Yields a fleet with one service for each profile, whose clients exist but have not connected yet."""
    spawn = get_context("spawn")
    pipes: dict[int, Pipe] = {}
    with ExitStack() as stack:
        for number in range(PROCESSES):
            ours, theirs = spawn.Pipe()
            arguments = profiles[number::PROCESSES], workload, theirs
            process = spawn.Process(target=run_services, args=arguments, daemon=True)
            process.start()
            theirs.close()  # so that reading fails if the process dies
            stack.enter_context(ours)
            stack.callback(process.join)
            stack.callback(process.kill)
            assert process.pid is not None
            pipes[process.pid] = ours
        fleet = Fleet(pipes)
        fleet.receive()
        yield fleet
