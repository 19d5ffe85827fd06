"""Records the newest backups, so that every node knows how old they are.

There is one record for each recovery key, and one for all backups that are encrypted with a passphrase.
"""

from qkms_node.ledger.backups.records import BackupRecord
from qkms_node.ledger.commands import Outcome, ReportBackup
from qkms_node.ledger.registry import applies
from qkms_node.ledger.state import State

MAX_RECORDS = 64


@applies(ReportBackup)
def report_backup(state: State, command: ReportBackup) -> Outcome:
    """Records a backup of the current history. One that is not the newest gets only its audit record."""
    known = state.backups.get(command.recovery_set)
    if known is not None and known.sha256 == command.sha256:
        return Outcome(state.revision, note="already reported")
    if command.history != state.history_id:
        return Outcome(state.revision, note="of an earlier history")
    # A node whose clock is ahead must not make the backups look fresh for long.
    record = BackupRecord(command.history, min(command.create_ms, state.time_ms), command.sha256)
    if known is None or (record.history, record.create_ms) >= (known.history, known.create_ms):
        state.backups[command.recovery_set] = record
    if len(state.backups) > MAX_RECORDS:
        del state.backups[min(state.backups, key=lambda key: (state.backups[key].create_ms, key))]
    return Outcome(state.revision + 1, changed=True)


def find_last_backup_ms(state: State) -> int:
    """Returns the time of the current history's newest backup, or 0."""
    return max((each.create_ms for each in state.backups.values() if each.history == state.history_id), default=0)
