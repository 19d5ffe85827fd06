"""Turns one surviving member into the only voter, after a majority of the voters was lost for good.

It appends two entries to the member's log, in a new term: a configuration with this member alone, and commands
for the state machine. At the next start the member elects itself and commits everything in its log. Entries that
only the lost members held are gone, and those that only this member held take effect.

A lost member that returns is refused, because it is no longer in the configuration, and is told to halt (`fence`).
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from qkms.fs import lookup
from qkms_node.consensus.journal.journal import DurableJournal
from qkms_node.consensus.model.configuration import Configuration, Members
from qkms_node.consensus.model.entries import (
    decode_batch,
    decode_configuration,
    encode_batch,
    encode_configuration,
)
from qkms_node.consensus.model.files import lock_data_dir
from qkms_node.consensus.model.settings import Limits
from qkms_node.consensus.snapshot.snapshot_file import Meta
from qkms_node.consensus.snapshot.snapshot_store import SnapshotStore

Commands = Callable[[Sequence[str]], list[bytes]]


class NotASurvivor(Exception):
    """This member cannot continue alone; the message says why. Nothing was changed."""

    code = "NOT_A_SURVIVOR"


@dataclass(frozen=True)
class Log:
    """The end of a member's log, and the members that it knows. Of two logs, the one with the greater
    (`term`, `index`) is the more complete. `uncommitted`: the commands that it does not know to be committed."""

    term: int
    index: int
    time_ms: int
    members: Members
    uncommitted: tuple[bytes, ...]
    voters: tuple[str, ...]


class Survivor:
    """The stopped member in `data_dir`; close it after use.

    `initial_members`: the members in effect while the log has no configuration. Raises NotASurvivor, DataDirInUse,
    JournalDamaged, SnapshotDamaged, DiskFault.
    """

    def __init__(self, data_dir: Path, cluster_id: str, node_id: str, initial_members: Members) -> None:
        self._id = node_id
        if not lookup.is_dir(data_dir / "journal"):
            raise NotASurvivor(f"{data_dir} has no journal: this node has never run here")
        self._lock = lock_data_dir(data_dir)
        try:
            self._journal = DurableJournal(data_dir / "journal", cluster_id, node_id, Limits().segment_bytes)
            self._snapshots = SnapshotStore(data_dir / "snapshots", cluster_id)
            snapshot = _newest(self._snapshots)
            if snapshot is not None and not self._covers(snapshot):
                self._journal.reset(snapshot.index, snapshot.term)
            self.snapshot_index = snapshot.index if snapshot else 0
            self.log = self._read(snapshot, initial_members)
        except BaseException:
            os.close(self._lock)
            raise

    def _covers(self, snapshot: Meta) -> bool:
        position = snapshot.index - self._journal[0][1]
        return 0 <= position < len(self._journal) and bool(self._journal[position][2] == snapshot.term)

    def _read(self, snapshot: Meta | None, initial_members: Members) -> Log:
        configuration = Configuration(dict(initial_members), {})
        time_ms = 0
        committed = max(self._journal.getRaftCommitIndex(), snapshot.index if snapshot else 0)
        uncommitted: list[bytes] = []
        if snapshot is not None:
            time_ms = snapshot.time_ms
            configuration = snapshot.configuration.configuration if snapshot.configuration else configuration
        for entry in self._journal[1:]:
            placed = decode_configuration(entry)
            if placed is not None:
                configuration = placed.configuration
            elif (batch := decode_batch(entry)) is not None:
                time_ms = batch[0]
                uncommitted += batch[1] if entry[1] > committed else ()
        _, index, term = self._journal[-1]
        return Log(term, index, time_ms, configuration.members, tuple(uncommitted), tuple(configuration.voters))

    def read_snapshot(self) -> Iterator[bytes]:
        """Yields the state machine's chunks from the newest snapshot; none if there is no snapshot."""
        if (reader := self._snapshots.open_newest()) is not None:
            with closing(reader):
                yield from reader.chunks()

    def read_commands(self) -> Iterator[tuple[int, bytes]]:
        """Yields each command after that snapshot with its time, whether or not it is committed."""
        for entry in self._journal[1:]:
            if entry[1] > self.snapshot_index and (batch := decode_batch(entry)) is not None:
                yield from ((batch[0], command) for command in batch[1])

    def require_others(self) -> list[str]:
        """Returns the members that this one would give up. Raises NotASurvivor."""
        members = self.log.members
        if self._id not in members:
            raise NotASurvivor(f"{self._id} is not a member of the cluster; use one of {', '.join(members)}")
        if len(members) == 1:
            raise NotASurvivor(f"{self._id} is the only member already; start it")
        return sorted(members.keys() - {self._id})

    def continue_alone(self, commands: Commands) -> None:
        """Makes this member the only one. `commands`: for the state machine, given the others' ids.

        Raises NotASurvivor, DiskFault.
        """
        log = self.log
        journal = self._journal
        others = self.require_others()
        term = max(journal.getCurrentTerm(), log.term) + 1
        alone = Configuration({self._id: log.members[self._id]}, {})
        # The ledger's time stands still: a wrong clock here must not destroy keys early.
        fresh = (encode_configuration(alone), encode_batch(log.time_ms, commands(others)))
        journal.setCurrentTerm(term, self._id)
        for number, command in enumerate(fresh, log.index + 1):
            journal.add(command, number, term)
        journal.newcomer.caught_up()
        journal.flush()

    def close(self) -> None:
        """Releases the files."""
        self._journal._destroy()
        os.close(self._lock)


def _newest(store: SnapshotStore) -> Meta | None:
    reader = store.open_newest()
    if reader is None:
        return None
    return reader.finish().meta
