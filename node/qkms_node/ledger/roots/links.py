"""Rules for link alarms: stores them and notifies watchers.

Only alarms that affect the protection of keys are reported here, and only when
their severity changes; samples and measurements stay on the node that took them.
Repeating a report changes nothing.
"""

from msgspec.structs import replace

from qkms_node.ledger.commands import Outcome, ReportLinkAlarm
from qkms_node.ledger.records import EventType
from qkms_node.ledger.registry import applies
from qkms_node.ledger.roots.records import AlarmSeverity, LinkAlarmRecord, alarm_name
from qkms_node.ledger.state import Refusal, State


@applies(ReportLinkAlarm)
def report_link_alarm(state: State, command: ReportLinkAlarm) -> Outcome:
    """Raises an alarm, changes its severity, or clears it."""
    if state.members and command.node_id not in state.members:
        raise Refusal("NOT_A_MEMBER", f"{command.node_id} is no member of this cluster", node_id=command.node_id)
    name = alarm_name(command.node_id, command.peer_node_id, command.alarm)
    known = state.link_alarms.get(name)
    if (known.severity if known is not None else AlarmSeverity.CLEARED) == command.severity:
        return Outcome(state.revision, note="already reported")
    if command.severity is AlarmSeverity.CLEARED:
        _clear(state, name)
        return Outcome(state.revision + 1, changed=True)
    record = known or LinkAlarmRecord(
        command.node_id, command.peer_node_id, command.alarm, command.severity, state.time_ms, state.time_ms
    )
    # The first report has the earliest time, and a clock that is ahead must not shorten the period.
    suspect_ms = record.suspect_ms or (command.suspect_ms and min(command.suspect_ms, state.time_ms))
    state.link_alarms[name] = replace(
        record,
        severity=command.severity,
        change_ms=state.time_ms,
        baseline=command.baseline,
        suspect_ms=suspect_ms,
    )
    state.emit(EventType.LINK_ALARM_RAISED, name, 0, command.severity)
    return Outcome(state.revision + 1, changed=True)


def forget_alarms_of(state: State, node_id: str) -> None:
    """Clears all alarms that a node reported; called when the node is removed from the cluster."""
    for name in [name for name, alarm in state.link_alarms.items() if alarm.node_id == node_id]:
        _clear(state, name)


def _clear(state: State, name: str) -> None:
    alarm = state.link_alarms.pop(name)
    state.emit(EventType.LINK_ALARM_CLEARED, name, 0, AlarmSeverity.CLEARED, alarm.suspect_ms)
