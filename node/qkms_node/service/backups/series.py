"""Tells which files in a backup folder belong to the cluster as it is now."""

from dataclasses import dataclass

from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.state import State


@dataclass(frozen=True)
class Series:
    """The current history and recovery set (empty: none). A change of either calls for a new backup."""

    history: int
    recovery_set: str


@dataclass(frozen=True)
class Lineage:
    """A series together with an active root epoch.

    A segment holds no root, so it can continue only a backup of the same lineage.
    """

    series: Series
    epoch: int


def read_lineage(state: State) -> Lineage:
    """Returns the lineage of a backup of `state`."""
    return Lineage(read_series(state), state.active_epoch)


def read_series(state: State) -> Series:
    """Returns the series of a backup of `state`."""
    return Series(state.history_id, present_set(state))


def find_latest_series(state: State) -> Series:
    """Like `read_series`, but without a recovery key it uses the recovery set of the latest backup, if any."""
    earlier = [(record.create_ms, name) for name, record in state.backups.items() if name]
    return Series(state.history_id, present_set(state) or max(earlier, default=(0, ""))[1])


def list_own_series(state: State) -> set[Series]:
    """Returns the series whose files retention may delete.

    These are the series of the current history, with each recovery key that the ledger has or has backed up to.
    Files of another history may hold changes that this one has lost. Files with any other recovery key belong to
    another cluster with the same id.
    """
    return {Series(state.history_id, each) for each in (*state.backups, *state.recovery) if each}
