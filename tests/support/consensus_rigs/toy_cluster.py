"""Drives a cluster of toy members from a test; each is a separate process with real TLS."""

import asyncio
import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from basics.eventually import eventually
from qkms_chaos.faults.faulty_disk import FaultyDisk
from qkms_dev.cluster.waits import patient

LONG_S = 600.0  # for calls that must succeed, however slow the machine is
MEMBER = Path(__file__).with_name("toy_member.py")
# structlog imports rich if it is installed, which takes half of a member's start time.
START = "import runpy, sys; sys.modules['rich'] = None; runpy.run_path(sys.argv.pop(1), run_name='__main__')"


class Refused(Exception):
    """A call ended with an error of the replica; the first argument is its code."""


class ToyMember:
    """One process; `start` after `kill` starts a new one on the same data.

    `disk`: the shim between the process and its data, if any. `fatal`: code and text of the fault that stopped
    the engine.
    """

    def __init__(self, config: Path, node_id: str, disk: FaultyDisk | None = None) -> None:
        self.config = config
        self.id = node_id
        self._disk = disk
        self.fatal: asyncio.Future[tuple[str, str]] = asyncio.get_running_loop().create_future()
        self._process: asyncio.subprocess.Process | None = None
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._number = 0
        self._reader: asyncio.Task[None] | None = None

    @property
    def alive(self) -> bool:
        return self._process is not None

    @property
    def disk(self) -> FaultyDisk:
        assert self._disk is not None
        return self._disk

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    async def start(self) -> None:
        message = await self.try_start()
        assert message == {"started": True}, message

    async def try_start(self) -> dict[str, Any]:
        """Returns the first message of a new process: started, or the error; empty if it died before."""
        environment = {**os.environ, **(self._disk.environment if self._disk else {})}
        self.fatal = asyncio.get_running_loop().create_future()
        self._process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-c",
            START,
            str(MEMBER),
            str(self.config),
            stdin=-1,
            stdout=-1,
            limit=2**26,
            env=environment,
        )
        assert self._process.stdout is not None
        message: dict[str, Any] = json.loads(await self._process.stdout.readline() or "{}")
        self._reader = asyncio.create_task(self._read(self._process))
        return message

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        while line := await process.stdout.readline():
            message = json.loads(line)
            if "fatal" in message:
                self.fatal.set_result((message["fatal"], message["text"]))
                continue
            call = self._calls.pop(message["call"])
            if call.done():
                continue
            if "error" in message:
                call.set_exception(Refused(message["error"], message["text"]))
            else:
                call.set_result(message["value"])
        for call in self._calls.values():
            if not call.done():
                call.set_exception(Refused("GONE", self.id))
        self._calls.clear()

    async def call(self, do: str, **arguments: Any) -> Any:
        if self._process is None or self._process.stdin is None or self._reader is None or self._reader.done():
            raise Refused("GONE", self.id)
        self._number += 1
        future = self._calls[self._number] = asyncio.get_running_loop().create_future()
        self._process.stdin.write(json.dumps({"call": self._number, "do": do, **arguments}).encode() + b"\n")
        return await future

    async def propose(self, command: str, within_s: float = LONG_S) -> str:
        return str(await self.call("propose", command=command, within_s=within_s))

    async def barrier(self, within_s: float = LONG_S) -> int:
        return int(await self.call("barrier", within_s=within_s))

    async def status(self) -> dict[str, Any]:
        return dict(await self.call("status"))

    def log(self) -> str:
        """The log of all processes of this member."""
        return self.config.with_suffix(".log").read_text()

    async def logs(self, event: str, times: int = 1) -> None:
        """Waits until the event is in the log that many times."""

        async def logged() -> bool:
            return self.log().count(event) >= times

        await eventually(logged)

    async def kill(self) -> None:
        """Kills the process with SIGKILL."""
        if self._process is not None:
            with suppress(ProcessLookupError):  # it ended by itself meanwhile
                self._process.kill()
            await self._gone()

    async def died(self) -> None:
        """Waits until the process has ended by itself."""
        await self._gone()

    async def dies(self, within_s: float) -> bool:
        """True if the process ends by itself within this time (scaled for slow machines)."""
        assert self._process is not None
        try:
            await asyncio.wait_for(self._process.wait(), patient(within_s))
        except TimeoutError:
            return False
        await self._gone()
        return True

    async def stop(self) -> None:
        """Stops the process gracefully."""
        if self._process is not None:
            assert self._process.stdin is not None
            self._process.stdin.close()
            await self._gone()

    async def _gone(self) -> None:
        process = self._process
        self._process = None
        assert process is not None
        await process.wait()
        if self._reader is not None:
            await self._reader


class ToyCluster:
    """All members."""

    def __init__(self, members: list[ToyMember]) -> None:
        self.members = {member.id: member for member in members}

    async def start(self) -> None:
        """Starts all members and waits until each has a leader's first entry.

        Before that, a founder is a newcomer and cannot help to elect another leader.
        """
        await asyncio.gather(*(member.start() for member in self.members.values()))
        await asyncio.gather(*(member.barrier() for member in self.members.values()))

    def besides(self, *members: ToyMember) -> list[ToyMember]:
        """Returns the other members."""
        return [member for member in self.members.values() if member not in members]

    @property
    def alive(self) -> list[ToyMember]:
        return [member for member in self.members.values() if member.alive]

    async def leader(self) -> ToyMember:
        """Returns the member that all running members follow."""

        async def found() -> ToyMember | None:
            statuses = await asyncio.gather(*(member.status() for member in self.alive))
            leaders = {status["leader"] for status in statuses}
            leader = leaders.pop() if len(leaders) == 1 else None
            return None if leader is None else self.members[leader]

        return await eventually(found)

    async def agreed(self) -> dict[str, Any]:
        """Waits until all running members have applied the same entries; returns the status of one.

        A barrier on each comes first, because members that have just restarted may agree on an incomplete state.
        """
        await asyncio.gather(*(member.barrier() for member in self.alive))

        async def same() -> dict[str, Any] | None:
            statuses = await asyncio.gather(*(member.status() for member in self.alive))
            views = {(s["applied"], s["commit"], s["digest"], s["leader"]) for s in statuses}
            return statuses[0] if len(views) == 1 and statuses[0]["leader"] else None

        return await eventually(same)

    async def close(self) -> None:
        for member in self.alive:
            await member.kill()


MakeCluster = Callable[..., ToyCluster]


ALWAYS_COMPACTING = {
    "snapshot_after_entries": 20,
    "keep_entries": 5,
    "snapshot_chunk_bytes": 4000,
    "segment_bytes": 8000,
}
