"""Newcomers: members with a new or reverted disk, which vote only to bootstrap a cluster until they catch up.

Such a member may have acknowledged entries that it no longer holds. If it voted immediately, a majority could
elect a leader without them. The restriction starts when the journal is created, or when a peer knows of a later
start than this disk does (`starts`). It ends when the log is known to hold every committed entry. Until then
this member supports only candidates with an empty log, itself included: they are bootstrapping a cluster.

This makes it safe to rebuild a damaged member by moving its data directory aside and starting it again. It does
not protect a majority that loses its disks.
"""

from pathlib import Path

from qkms.fs import lookup
from qkms_node.consensus.journal.starts import Starts
from qkms_node.consensus.model.files import make_folder, remove, store, sync_folder

_MARK = "newcomer"


def is_new(folder: Path) -> bool:
    """Whether the journal in this folder has not caught up since it was created or reverted."""
    return lookup.exists(folder / _MARK)


def find_new_since_ms(folder: Path) -> int:
    """Returns a time at which this newcomer's journal was already new. Raises OSError."""
    return round((folder / _MARK).stat().st_mtime * 1000)


def accept_loss(folder: Path) -> bool:
    """Lets the member of this journal vote again immediately; False if it already could.

    For an operator who has lost a majority of the disks: entries that were only on those disks are then gone.
    Raises DiskFault.
    """
    newcomer = Newcomer(folder)
    held_back = newcomer.active
    newcomer.caught_up()
    newcomer.settle()
    return held_back


class Newcomer:
    """Tracks whether this member is a newcomer. That is stored as a file in `folder`, the *mark*.

    The mark is created before a new journal's first segment. `settle` removes it only after the flush that makes
    the end of the restriction durable, so a member that is killed in between is still a newcomer.

    The mark also lists `dialed_by`: the members that dialed this one while it did not know them. They prove that
    the cluster already exists.
    """

    def __init__(self, folder: Path) -> None:
        self._mark = folder / _MARK
        make_folder(folder)
        if all(path.suffix == ".tmp" for path in folder.iterdir()):  # a start killed in `store` leaves one
            store(self._mark, b"")
        self.active = self._marked = lookup.exists(self._mark)
        self.dialed_by = frozenset(self._mark.read_bytes().decode(errors="replace").split() if self.active else ())
        self.starts = Starts(folder)

    def note_dialed(self, peer: str) -> None:
        """Adds `peer` to `dialed_by`. Raises DiskFault."""
        self.dialed_by |= {peer}
        store(self._mark, " ".join(sorted(self.dialed_by)).encode())

    def supports(self, last_term: int) -> bool:
        """True if this member may vote for a candidate whose last entry is of term `last_term`."""
        return not self.active or last_term == 0

    def is_behind(self, remembered: bytes) -> bool:
        """Returns True if this member's disk turns out to be reverted, and makes the member a newcomer again.

        `remembered` is the id of the latest start of this member that a peer knows. If this disk does not include
        that start, the peer has seen the member with a newer disk.
        """
        if self.active or self.starts.include(remembered):
            return False
        store(self._mark, b"")
        self.active = self._marked = True
        return True

    def caught_up(self) -> None:
        """Records that the log holds every committed entry, as of the current leader's last message."""
        self.active = False
        self.starts.whole = True

    def bootstrapped(self) -> None:
        """Records that this member voted for a candidate with an empty log, and so bootstraps a cluster."""
        self.active = False

    def settle(self) -> None:
        """Removes the mark once the log that ended the restriction is durable. Raises DiskFault."""
        if not self.active:
            self.starts.settle()
        if self._marked and not self.active:
            remove(self._mark)
            sync_folder(self._mark.parent)
            self._marked = False
