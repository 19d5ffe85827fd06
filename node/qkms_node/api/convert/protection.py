"""Converts what a key does: the properties of its protection, and the state and restrictions of a KMIP object."""

from google.protobuf.timestamp_pb2 import Timestamp

from qkms.v1 import key_pb2 as pb
from qkms_node.keys.algorithms import ALGORITHMS
from qkms_node.ledger.keys import protection
from qkms_node.ledger.keys.records import KeyRecord, VersionRecord
from qkms_node.ledger.kmip.labels import read_restrictions
from qkms_node.ledger.kmip.records import KmipRecord, Restrictions, Shape, Usage
from qkms_node.service.kmip.objects import ManagedObject
from qkms_node.service.kmip.states import compute_state

_LAST_S = 253_402_128_000
"""9999-12-30, which is a date in every time zone."""
_BYTES = 1


def convert_protection(key: KeyRecord) -> pb.KeyProtection:
    """Converts a key's protection. The ledger's enumerations have the same numbers as the protocol's."""
    encrypts = "encrypt" in ALGORITHMS[key.algorithm].operations
    return pb.KeyProtection(
        deletion=int(protection.derive_deletion(key)),  # type: ignore[arg-type]
        rotation=int(protection.derive_rotation(key)),  # type: ignore[arg-type]
        export=int(protection.derive_export(key)),  # type: ignore[arg-type]
        encryption=int(protection.derive_encryption(key)) if encrypts else 0,  # type: ignore[arg-type]
    )


def convert_object(key: KeyRecord, first: VersionRecord | None, now_s: float) -> pb.KmipObject:
    """Converts an object with its first version. Reads only its restrictions, so damaged labels do no harm."""
    record = key.kmip or KmipRecord(Shape(), restrictions=read_restrictions(key.labels))
    given = record.restrictions
    message = pb.KmipObject(
        state=int(compute_state(ManagedObject(key, first, record), now_s)),  # type: ignore[arg-type]
        usage=_list_usage(given),
        activate_time=_convert_date(given.activate_s),
        process_start_time=_convert_date(given.process_start_s),
        protect_stop_time=_convert_date(given.protect_stop_s),
        deactivate_time=_convert_date(given.deactivate_s if given.revoke_s is None else given.revoke_s),
        sensitive=given.sensitive,
        extractable=given.extractable,
    )
    if given.limits is not None and given.limits.unit == _BYTES:
        message.bytes_left = given.limits.count
    elif given.limits is not None:
        message.messages_left = given.limits.count
    return message


def _list_usage(given: Restrictions) -> list[str]:
    allowed = [name for name, bit in Usage.__members__.items() if given.allows(bit)]
    return ["UNRESTRICTED"] if "UNRESTRICTED" in allowed else allowed


def _convert_date(time_s: int | None) -> Timestamp | None:
    """A KMIP client may set any 64-bit date. One that is out of range would make a whole listing unreadable."""
    return None if time_s is None else Timestamp(seconds=min(max(time_s, 1), _LAST_S))
