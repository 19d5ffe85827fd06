"""Progress of retiring a version; see `Client.retire_version`."""

from datetime import datetime, timedelta

from qkms_client.types import KeyVersion
from qkms_client.types.access import AuditRecord
from qkms_client.types.frozen import frozen

QUIET = timedelta(days=1)
"""Default for how long a disabled version must go unused before its destruction."""


@frozen
class Retirement:
    """Progress of a retirement: a version that is disabled (SUSPENDED) and under observation, or scheduled for
    destruction.

    `disabled`: since when. `due`: when another call can schedule the destruction, if none has needed it.
    `wanted`: calls refused since then because this key or a version of it was disabled, at the nodes in `asked`.
    `unreached`: members that the profile lacks and that did not respond; they may have refused such calls too,
    so the destruction is not scheduled without them.
    """

    version: KeyVersion
    disabled: datetime | None = None
    due: datetime | None = None
    wanted: tuple[AuditRecord, ...] = ()
    asked: tuple[str, ...] = ()
    unreached: tuple[str, ...] = ()
