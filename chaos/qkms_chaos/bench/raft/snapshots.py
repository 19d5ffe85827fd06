"""`qkms-chaos bench-snapshots`: the cost of snapshots of a large ledger, for engine, callers and memory.

Real commands build the ledger once; it is put on disk as if the members had applied them. First a single member
writes a snapshot. Then the leader of three sends one to a member with an empty disk, and to one with an older
ledger of the same size, which that member must keep until the new one is complete. A light load runs throughout.
"""

import os
import shlex
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from rich.console import Console

from qkms_chaos.bench.measure import machine
from qkms_chaos.bench.measure.figures import Latencies
from qkms_chaos.bench.measure.ledger_fill import CLUSTER, count, filled
from qkms_chaos.bench.raft import ledger_member
from qkms_chaos.bench.raft.members import Member, Members
from qkms_chaos.bench.raft.rounds import Gaps
from qkms_chaos.bench.raft.snapshot_report import Held, Phase, SnapshotResult
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.demo.narrator import Narrator
from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.settings import Limits
from qkms_node.consensus.snapshot.snapshot_file import Meta
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore
from qkms_node.ledger.store.snapshot import snapshot

PATIENCE_S = 600.0
QUIET_S = 10.0
DIGESTS = 5
DIGEST_EVERY_S = 0.2
OLDER, NEWER = 500_000, 1_000_000  # log indexes of the two ledgers on disk
TERM = 1
NEVER = {"snapshot_after_entries": 1 << 40, "snapshot_after_bytes": 1 << 40}  # only on demand
MIB = 1 << 20


def bench_snapshots(console: Console, records: int, folder: Path | None = None) -> SnapshotResult:
    """Runs everything with a ledger of `records` records below `folder` (default: the current one, for its disk).

    Progress goes to `console`. Raises MemberFailed, WaitExpired, OSError; leaves no process or file behind.
    """
    result = SnapshotResult(shlex.join([Path(sys.argv[0]).name, *sys.argv[1:]]), machine.describe())
    cpu_meter = machine.CpuMeter()
    with tempfile.TemporaryDirectory(prefix=".bench-", dir=folder or Path.cwd()) as name:
        run = _Run(result, Path(name), Narrator(console, 5))
        run.fill(records)
        with ExitStack() as running:
            run.alone(running)
        with ExitStack() as running:
            run.three(running)
    result.machine["others"] = f"{cpu_meter.used_by_others():.2f} of {os.cpu_count()} cores, averaged over the run"
    return result


class _Run:
    def __init__(self, result: SnapshotResult, folder: Path, narrator: Narrator) -> None:
        self._result = result
        self._folder = folder
        self._narrator = narrator
        self._keys = 0

    def fill(self, records: int) -> None:
        with self._narrator.step(f"a ledger of {records:,} records, by real commands") as say:
            now_ms = time.time_ns() // 1_000_000
            state = filled(records, now_ms)
            self._keys = len(state.keys)
            self._result.records = count(state)
            store = SnapshotStore(self._folder / "made", CLUSTER)
            for index in (OLDER, NEWER):
                meta = Meta(cluster_id=CLUSTER, index=index, term=TERM, time_ms=now_ms)
                size = store.write(meta, snapshot(state)).size
            say(f"{self._result.records:,} records, {size / MIB:.0f} MiB as a snapshot")

    def alone(self, running: ExitStack) -> None:
        members = self._members(running, "alone", 1)
        member = members.all[0]
        result = self._result
        with self._narrator.step("a single member starts from its snapshot") as say:
            self._seed(members, member, NEWER)
            self._start(members, member)
            about = member.call("about", PATIENCE_S)
            resident = machine.memory(member.pid).resident_bytes
            result.start_s = about["start_s"]
            result.bytes_per_record = (resident - about["empty_bytes"]) / about["records"]
            say(f"in {result.start_s:.1f} s, {result.bytes_per_record:.0f} bytes per record")
        with self._narrator.step("it takes a snapshot under light load") as say:
            members.settled(PATIENCE_S)
            member.call("load", keys=self._keys)
            begun = time.monotonic()
            time.sleep(QUIET_S)
            self._phase(member, "alone: no snapshot", begun, time.monotonic())
            begun = time.monotonic()
            for _ in range(DIGESTS):
                member.call("digest", PATIENCE_S)
                time.sleep(DIGEST_EVERY_S)
            self._phase(member, f"alone: {DIGESTS} digests of the state", begun, time.monotonic())
            machine.reset_peak(member.pid)
            before = machine.memory(member.pid)
            taken = member.call("snapshot", PATIENCE_S)
            member.call("idle", PATIENCE_S)
            self._phase(member, "alone: takes and writes one", taken["begun"], time.monotonic())
            self._held(member, "takes and writes one", before)
            result.write_s = taken["ended"] - taken["begun"]
            result.size_bytes = taken["size"]
            say(f"{result.size_bytes / MIB:.0f} MiB in {result.write_s:.1f} s")

    def three(self, running: ExitStack) -> None:
        members = self._members(running, "three", 3)
        with self._narrator.step("two of three members start") as say:
            for member in members.all[:2]:
                self._seed(members, member, NEWER)
                self._start(members, member)
            leader = members.settled(PATIENCE_S)
            leader.call("load", keys=self._keys)
            begun = time.monotonic()
            time.sleep(QUIET_S)
            self._phase(leader, "three: leader, no snapshot", begun, time.monotonic())
            say(f"{leader.name} leads")
        with self._narrator.step("the leader sends its snapshot to the third") as say:
            third = members.all[2]
            say(self._send(members, leader, third, "empty"))
            third.kill()
            shutil.rmtree(self._folder / "three" / third.name)
            self._seed(members, third, OLDER)
            say(self._send(members, leader, third, "older"))

    def _send(self, members: Members, leader: Member, third: Member, holding: str) -> str:
        """Has the leader bring `third` up to date, and measures both meanwhile."""
        begun = time.monotonic()
        term = leader.call("status")["term"]
        self._start(members, third)
        machine.reset_peak(third.pid)
        before = machine.memory(third.pid)
        leader_before = machine.memory(leader.pid)
        machine.reset_peak(leader.pid)
        started = time.monotonic()
        arrived = third.call("event", PATIENCE_S, name="consensus.snapshot_arrived", since=begun)["at"]
        installed = third.call("event", PATIENCE_S, name="consensus.snapshot_installed", since=begun)["at"]
        third.call("idle", PATIENCE_S)
        wait_for("the third member to have applied everything", lambda: _level(leader, third), PATIENCE_S)
        ended = time.monotonic()
        self._phase(leader, f"three: leader sends, receiver {holding}", started, ended)
        self._phase(third, f"three: {holding} receiver, while it arrives", started, arrived)
        self._phase(third, f"three: {holding} receiver, while it is installed", arrived, ended)
        self._held(leader, f"sends to {holding} receiver", leader_before)
        self._held(third, f"{holding} receiver", before)
        if leader.call("status")["term"] != term:
            self._result.notes.append(f"leadership changed while the {holding} receiver was brought up to date")
        return f"{holding}: arrived in {arrived - started:.1f} s, installed in {installed - arrived:.1f} s more"

    def _members(self, running: ExitStack, name: str, members: int) -> Members:
        made = Members(self._folder / name, NEVER, members, ledger_member.__name__)
        running.callback(made.close)
        return made

    def _start(self, members: Members, member: Member) -> None:
        member.start()
        member.call("about", PATIENCE_S)

    def _seed(self, members: Members, member: Member, index: int) -> None:
        """Writes the disk of an initial member that compacted its log at `index`."""
        data = members.folder / member.name
        journal = DurableJournal(data / "journal", CLUSTER, member.name, Limits().segment_bytes)
        journal.setCurrentTerm(TERM, None)
        journal.reset(index, TERM)
        journal.newcomer.bootstrapped()
        journal.flush()
        journal._destroy()
        (data / "snapshots").mkdir()
        for path in (self._folder / "made").glob(f"{index:020d}-*"):
            shutil.copy(path, data / "snapshots")
        os.sync()  # keeps this copy's disk load out of the measurement

    def _phase(self, member: Member, what: str, since: float, until: float) -> None:
        span: dict[str, Any] = member.call("span", since=since, until=until)
        commits = Latencies(**span["commits"]) if span["commits"] else None
        self._result.phases.append(Phase(what, until - since, Gaps(**span["gaps"]), commits))
        if span["failures"]:
            self._result.notes.append(f"{span['failures']} commands had failed after: {what}")

    def _held(self, member: Member, what: str, before: machine.Memory) -> None:
        now = machine.memory(member.pid)
        self._result.held.append(Held(what, before.resident_bytes, now.peak_bytes, now.resident_bytes))


def _level(leader: Member, third: Member) -> None:
    applied = third.call("status")["applied"]
    wanted = leader.call("status")["commit"]
    if wanted - applied > 10:
        raise NotYet(f"{applied} of {wanted}")
