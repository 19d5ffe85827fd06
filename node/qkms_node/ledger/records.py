"""The base type of ledger records, and the records of events and remembered requests.

Records are frozen: a command replaces a record and never changes it in place, so a snapshot can stream the tables
while commands are applied. Times are milliseconds since the Unix epoch, as stamped by the leader; durations are
milliseconds. No record holds a secret in clear.
"""

from enum import IntEnum

import msgspec


class Record(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """Base of all records. Records cannot form cycles, so the garbage collector does not track them."""


class EventType(IntEnum):
    """Kinds of events sent to watchers; numbers are those of the protocol."""

    KEY_CREATED = 1
    KEY_ROTATED = 2
    VERSION_STATE_CHANGED = 3
    ROOT_ACTIVATED = 4
    KEY_UPDATED = 5
    KEY_DELETED = 6
    MEMBER_CHANGED = 20
    LINK_ALARM_RAISED = 30
    LINK_ALARM_CLEARED = 31
    QKD_FELL_BACK = 32
    QKD_RESUMED = 33
    ROOT_REFUSED = 34
    ROOT_RELAYED = 35
    ROOT_QBER_RAISED = 36
    HISTORY_STARTED = 40  # never stored: each watch makes its own


class EventRecord(Record, frozen=True):
    """An event that is sent to watchers. It holds only metadata.

    Attributes:
        state: The new state of the version or epoch, or the severity of the alarm.
        creator: The creator that the key had at the time, if any. It is stored here because the name may belong to
            another principal's key by the time the event is read.
        suspect_ms: For a cleared alarm, the `suspect_ms` of its LinkAlarmRecord.
    """

    revision: int
    type: EventType
    name: str
    version: int
    state: int
    time_ms: int
    creator: str | msgspec.UnsetType = msgspec.UNSET
    suspect_ms: int | msgspec.UnsetType = msgspec.UNSET


class RequestRecord(Record, frozen=True):
    """An applied mutation, remembered to answer retries of the same request."""

    time_ms: int
    fingerprint: bytes
    outcome: bytes
