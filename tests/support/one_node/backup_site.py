"""A node in this process with a backup folder, whose loops run fast."""

import asyncio
import shutil
import subprocess
import time
from contextlib import asynccontextmanager, suppress

import tomli_w
from msgspec.structs import replace

from basics.clocks import ShiftedClock
from basics.eventually import eventually
from deployments.installed_programs import find_command
from ledgers.ledger_world import request
from one_node import local_node as support
from qkms.backups.segment_files import read_segment
from qkms_client import AsyncClient
from qkms_node.assembly import background
from qkms_node.config.backup import BackupSection
from qkms_node.ledger.apply import apply
from qkms_node.ledger.commands import StartHistory
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.store.snapshot import restore, snapshot
from qkms_node.service.backups import audit_copy, continuous, schedule, segment_folder

HOUR_MS = 3_600_000


def continue_alone(ledger):
    """Returns a ledger with a new history, as its only surviving node would start it."""
    state = restore(ledger)
    now_ms = int(time.time() * 1000)
    assert apply(state, StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, now_ms), now_ms).changed
    return list(snapshot(state))


class BackupSite:
    """A backup folder, and a node that uses it."""

    def __init__(self, home, monkeypatch):
        self.home = home
        self.folder = home / "backups"
        self.clock = ShiftedClock()
        self._monkeypatch = monkeypatch
        self.folder.mkdir()
        monkeypatch.setattr(background, "now_ms", self.clock.now_ms)
        for module, name in ((schedule, "POLL_S"), (schedule, "RETRY_S"), (audit_copy, "PERIOD_S")):
            monkeypatch.setattr(module, name, 0.02)
        monkeypatch.setattr(continuous, "PERIOD_S", 0.02)
        monkeypatch.setattr(schedule, "GRACE_MS", 300)
        monkeypatch.setattr(schedule, "CLONE_WAIT_S", 0)
        monkeypatch.setattr(schedule, "TIDY_S", 3600)
        monkeypatch.setattr(segment_folder, "FRESH_S", 0)

    @asynccontextmanager
    async def run(self, name="node", ledger=None, **settings):
        section = BackupSection(dir=self.folder, **{"interval_hours": 1, "keep": 2} | settings)
        build = support.config
        with self._monkeypatch.context() as patch:
            patch.setattr(support, "config", lambda *arguments: replace(build(*arguments), backup=section))
            async with (
                support.local_node(self.home / name, ledger=ledger) as node,
                AsyncClient(node.profile()) as kms,
            ):
                self.node = node
                self.kms = kms
                yield kms

    def list(self):
        return sorted(self.folder.glob("*.backup"))

    def copy_folder(self, name=""):
        """Returns a copy of the folder or a subfolder, in which the node may be renaming or deleting files."""

        def copy(source, target):
            with suppress(FileNotFoundError):
                shutil.copy2(source, target)

        return shutil.copytree(self.folder / name, self.home / (name or "copy"), copy_function=copy)

    async def wait_for_backup(self, action):
        """Runs `action`, and returns the backup that follows, after its retention."""
        before = set(self.list())
        await action()
        await eventually(lambda: set(self.list()) - before)
        await self.wait_for_passes()
        [made] = set(self.list()) - before
        return made

    async def pass_interval(self):
        self.clock.ahead_s += HOUR_MS / 1000

    async def wait_for_passes(self):
        """Returns when the schedule has made three more steps."""
        steps = []
        step = schedule.BackupSchedule._step
        with self._monkeypatch.context() as patch:
            patch.setattr(schedule.BackupSchedule, "_step", lambda *both: steps.append(1) or step(*both))
            await eventually(lambda: len(steps) > 3)

    async def start(self):
        """Creates the recovery key, and returns the first backup."""

        async def init():
            self.shares = await self.kms.init_recovery(3, 2)

        return await self.wait_for_backup(init)

    async def wait_for_failure(self, text):
        async def is_reported():
            failure = (await self.kms.status()).backup.failure
            return text in failure if text else not failure

        await eventually(is_reported)
        assert self.read_metric("qkms_backup_fails") == bool(text)

    def list_segments(self):
        return sorted(self.folder.glob("segments/*.segment"), key=lambda path: path.stat().st_mtime_ns)

    def list_audit(self):
        return sorted(self.folder.glob("audit/*.jsonl"))

    async def wait_until_copied(self, text):
        await eventually(lambda: any(text in path.read_bytes() for path in self.list_audit()))

    def read_segment(self):
        """Returns the only segment as release 0.4.0 stores it, in one file."""
        paths = sorted(self.list_segments())
        [preamble] = {read_segment(path).preamble for path in paths}
        return preamble + b"".join(path.read_bytes().removeprefix(preamble) for path in paths)

    async def wait_until_written(self):
        """Returns when the folder has every change so far."""
        with self.node.machine.view() as state:
            changes = state.changes
        await eventually(lambda: not changes.rows and self.read_metric("qkms_backup_unwritten_seconds") == 0)

    def collect_cas(self):
        """Returns a file with the CAs of all nodes that have run here."""
        bundle = self.home / "cas.pem"
        bundle.write_bytes(b"".join(path.read_bytes() for path in self.home.glob("*/pki/ca.pem")))
        return bundle

    def build_command(self, node, *words):
        known = node.profile()
        profile = self.home / "profile.toml"
        fields = {name: str(getattr(known, name)) for name in ("ca", "certificate", "private_key")}
        profile.write_text(tomli_w.dumps(fields | {"endpoints": dict(known.endpoints)}))
        return [find_command("qkms"), "--profile", profile, "backup", *map(str, words)]

    async def run_command(self, node, *words):
        """Runs `qkms backup` with two shares, in another process, because the node logs to this one's stdout."""
        command = self.build_command(node, *words)
        typed = "\n".join(self.shares.texts[:2])
        return await asyncio.to_thread(subprocess.run, command, input=typed, capture_output=True, text=True)

    def read_metric(self, name):
        return self.node.node.base.metrics.registry.get_sample_value(name)
