"""Records of a cluster's past: its history, and the state of its backups."""

from datetime import datetime, timedelta

from qkms_client.types.enums import HistoryCause
from qkms_client.types.frozen import frozen

_RESTART = timedelta(seconds=2)
"""Less time than nodes need to stop, start and elect a leader."""


@frozen
class History:
    """A new start of the ledger, by a restore or `continue-alone`.

    `id`: its first revision. Changes after `base_revision`, which was current at `base_time`, are lost.
    `first_version`: the lowest number of a key version made since; it is above every number that was lost.
    """

    id: int
    cause: HistoryCause
    start_time: datetime | None
    base_revision: int
    base_time: datetime | None
    first_version: int


def lacks_base(history: History) -> bool:
    """Whether changes before the base may be lost too, because it is from after the election that followed a loss.

    That is so after `accept-loss --of-witness`, and before cluster version 13.
    """
    if history.cause is not HistoryCause.LOSS_ACCEPTED or not history.start_time or not history.base_time:
        return False
    return history.start_time - history.base_time < _RESTART


@frozen
class BackupStatus:
    """The backups as one node knows them. `last_time`: of the newest one, whoever made it.

    `interval`: how often this node makes backups; None: never. `failure`: why its last one failed.
    `unwritten_age`: of the oldest change that its backup folder lacks; None without a folder, and before 0.4.0.
    """

    last_time: datetime | None = None
    interval: timedelta | None = None
    failure: str = ""
    unwritten_age: timedelta | None = None
