"""Replaces "now" in a command by the ledger's time, before the command's rule and audit record see it.

Any node can propose a command, even one whose clock is wrong. Only the time of the log entry agrees with the
clocks of a majority.
"""

from msgspec.structs import replace

from qkms_node.ledger.commands import AnyCommand, ChangeObject, CreateKey, ImportKey, RevokeCertificates
from qkms_node.ledger.kmip.records import KmipRecord, count_from_now


def stamp(command: AnyCommand, time_ms: int) -> AnyCommand:
    """Returns the command with the times that are relative to the present computed from `time_ms`."""
    match command:
        case RevokeCertificates(selector=selector, at_most_now=True):
            end_ms = time_ms + 1  # "before" includes the present millisecond
            selector = replace(
                selector,
                issued_before_ms=min(selector.issued_before_ms, end_ms),
                keep_known_before_ms=min(selector.keep_known_before_ms, end_ms),
            )
            return replace(command, selector=selector)
        case ChangeObject(record=record) if record.restrictions.from_now:
            return replace(command, record=_stamp_object(record, time_ms))
        case CreateKey(kmip=KmipRecord() as record) if record.restrictions.from_now:
            return replace(command, kmip=_stamp_object(record, time_ms))
        case ImportKey(key=CreateKey(kmip=KmipRecord() as record)) if record.restrictions.from_now:
            return replace(command, key=stamp(command.key, time_ms))
        case _:
            return command


def _stamp_object(record: KmipRecord, time_ms: int) -> KmipRecord:
    distances_s = dict(record.restrictions.from_now)
    stamped = count_from_now(record, time_ms // 1000, **distances_s)
    activated = stamped.restrictions.activated or distances_s.get("activate_s", 1) <= 0
    return replace(stamped, restrictions=replace(stamped.restrictions, from_now=(), activated=activated))
