"""Progress of retiring a version; see `Client.retire_version`."""

from datetime import datetime, timedelta

from qkms_client.types import KeyVersion
from qkms_client.types.frozen import frozen
from qkms_client.types.usage import VersionUsage

QUIET = timedelta(days=1)
"""Default for how long a disabled version must go unused before its destruction."""


@frozen
class Retirement:
    """Progress of a retirement: a version that is disabled (SUSPENDED), or scheduled for destruction.

    Attributes:
        disabled: Since when the version is disabled.
        due: When another call can schedule the destruction, if no call has needed the version.
        wanted: The callers that have asked for the version since it was disabled.
    """

    version: KeyVersion
    disabled: datetime | None = None
    due: datetime | None = None
    wanted: tuple[VersionUsage, ...] = ()
