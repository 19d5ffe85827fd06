"""The thread that runs one member: its `Ticker`, its network, and a worker for snapshots.

After each step it waits for the network or the next timer. Any exception is fatal: the thread reports it, ends all
calls and stops.
"""

import os
import queue
import threading
import time
from collections.abc import Callable

from qkms_node.consensus.model.files import lock_data_dir
from qkms_node.consensus.net.mesh import Mesh
from qkms_node.consensus.raft.snapshots import Pause
from qkms_node.consensus.ticker import Ended, Member, Submitted, Ticker

WORKER_STOP_S = 5.0
WORK_S = PAUSE_S = 0.0005  # the worker alternates between working and sleeping


class WorkAbandoned(Exception):
    """Ends a background job when the member stops; none of its output was in use."""


class TickThread(threading.Thread):
    """Runs one member. It calls all three callbacks on this thread.

    Args:
        started: Called once, with the error that prevented the start, or with None.
        ended: Called with the proposals and read barriers that have ended.
        stopped: Called after a started member has stopped, with the fault that stopped it, or with None.
    """

    ticker: Ticker
    """Exists once the member has started."""

    def __init__(
        self,
        member: Member,
        started: Callable[[BaseException | None], None],
        ended: Ended,
        stopped: Callable[[BaseException | None], None],
    ) -> None:
        super().__init__(name=f"qkms-raft-{member.node_id}", daemon=True)
        self._member = member
        self._on_started = started
        self._on_ended = ended
        self._on_stopped = stopped
        self._mesh: Mesh | None = None
        self._stopping = False
        self._worker = threading.Thread(target=self._work, name="qkms-snapshots", daemon=True)
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._rested = 0.0  # when the worker last slept

    # Callable from any thread.

    def submit(self, item: Submitted) -> None:
        """Queues a call; its result is delivered through `ended`."""
        self.ticker.inbox.append(item)
        self.wake()

    def request_stop(self) -> None:
        """Stops the thread after the current round."""
        self._stopping = True
        self.wake()

    def wake(self) -> None:
        """Ends the current wait."""
        mesh = self._mesh
        if mesh is not None:
            mesh.wake()

    # On this thread.

    def run(self) -> None:
        """Runs the member until it is stopped or fails."""
        member = self._member
        lock: int | None = None
        try:
            lock = lock_data_dir(member.data_dir)
            self._mesh = mesh = Mesh(
                member.node_id,
                member.cluster_id,
                member.tls,
                member.timing,
                member.limits,
                member.report,
                member.dial,
                member.keys,
                member.encryption,
            )
            self.ticker = Ticker(member, mesh, self._in_background, self._on_ended)
            mesh.bind(member.listen)
        except BaseException as error:  # raised by `SyncObjReplica.start`
            self._release(lock)
            self._on_started(error)
            return
        mesh.attach(self.ticker)
        self._on_started(None)
        fault = self._live(mesh)
        try:
            self.ticker.end(fault, self._stop_worker)
        except Exception as error:  # for example from the disk that caused the fault
            fault = fault or error
        self._release(lock)
        self._on_stopped(fault)

    def _live(self, mesh: Mesh) -> BaseException | None:
        try:
            while not self._stopping:
                mesh.exempt(self._member.get_exempt())
                self.ticker.note_stall(self._member.is_stalled())
                mesh.poll(self.ticker.step())
        except Exception as error:
            self.ticker.report_fatal(error)
            return error
        return None

    def _stop_worker(self) -> None:
        if self._worker.is_alive():
            self._jobs.put(None)
            self._worker.join(WORKER_STOP_S)

    def _release(self, lock: int | None) -> None:
        mesh = self._mesh
        self._mesh = None
        if mesh is not None:
            mesh.close()
        if lock is not None:
            os.close(lock)

    def _in_background[T](self, work: Callable[[Pause], T], done: Callable[[T | BaseException], None]) -> None:
        def job() -> None:
            result: T | BaseException
            try:
                result = work(self._pause)
            except Exception as error:  # re-raised on the engine's thread
                result = error
            self.submit(lambda _: done(result))

        if not self._worker.is_alive():
            self._worker.start()
        self._jobs.put(job)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def _pause(self) -> None:
        if self._stopping:
            raise WorkAbandoned("the member stops")
        if time.monotonic() - self._rested >= WORK_S:
            time.sleep(PAUSE_S)
            self._rested = time.monotonic()
