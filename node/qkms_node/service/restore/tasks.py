"""Keeps what a restore has left to the operator in the status, if the ledger shows when it is done. Pure."""

from collections.abc import Iterator

from qkms.findings import Report
from qkms.sentences import Text
from qkms_node.ledger.keys.records import VersionState
from qkms_node.ledger.roots.records import RestoreRecord, Task, TaskRecord
from qkms_node.ledger.sites.topology import read_topology
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Findings

MAX_TASKS = 10_000
MAX_NAMED = 5
LAPSE_MS = 30 * 86_400_000
"""After this time, a task that the operator may have decided against is no longer reported."""


def keep_tasks(backup: State, restore_id: str, findings: Findings, now_ms: int) -> None:
    """Adds the tasks to the ledger that will be committed, including those that should get done by themselves."""
    checks = [(each.name, each.task) for each in findings.unapplied if each.task]
    checks += ((f"keys/{key_id}", (Task.REPLACE_PRIMARY, key_id, n)) for key_id, n in findings.rotations.items())
    versions = (*findings.later_versions, *findings.unseen_versions)
    checks += ((f"keys/{key_id}/versions/{n}", (Task.REVIEW_VERSION, key_id, n)) for key_id, n in versions)
    tasks = [task for task, _ in _list_undone(backup, now_ms)]  # those of an earlier restore
    tasks += (TaskRecord(name, *check, now_ms) for name, check in dict.fromkeys(checks))
    if tasks:
        backup.restores[restore_id] = RestoreRecord(restore_id, 0, {}, tasks=tuple(tasks[:MAX_TASKS]))


def list_open_tasks(state: State, now_ms: int) -> list[Report]:
    """Returns a finding for each kind of task that is not done."""
    names: dict[tuple[str, str], dict[str, None]] = {}
    for task, step in _list_undone(state, now_ms):
        names.setdefault(step, {})[task.name] = None
    return [
        Report("restore-unfinished", Text(f"the restore has left {_join(list(each))} {problem}", step))
        for (problem, step), each in names.items()
    ]


def _list_undone(state: State, now_ms: int) -> Iterator[tuple[TaskRecord, tuple[str, str]]]:
    for task in (each for record in state.restores.values() for each in record.tasks or ()):
        has_lapsed = task.kind is not Task.REPLACE_PRIMARY and now_ms - task.create_ms > LAPSE_MS
        if not has_lapsed and (step := _find_step(state, task)):
            yield task, step


def _find_step(state: State, task: TaskRecord) -> tuple[str, str] | None:
    """Says how the resource was left, and what to do; None if that is done."""
    key = state.keys.get(task.subject)
    version = state.versions.get((task.subject, task.number))
    match task.kind:
        case Task.REPLACE_PRIMARY if key and key.primary == task.number and not key.disabled:
            return "in need of a new primary version", "import one, or run qkms keys rotate KEY"
        case Task.REVIEW_VERSION if key and version is None and not key.purge_ms:
            return "in the backup folder", "unless the node is waiting for a new root, run qkms backup recover"
        case Task.REVIEW_VERSION if version and version.state is VersionState.SUSPENDED:
            return "suspended", "mark an intruder's as compromised, and for yours run qkms keys enable KEY VERSION"
        case Task.SETTLE_STAGED if version and version.state is VersionState.PRE_ACTIVATION:
            return "staged", "activate each one that was in use before the loss, and abort the others"
        case Task.COMPROMISE if version and version.wrapped and not version.compromise_ms:
            return "in use, although another history has it as compromised", "run qkms keys compromise KEY VERSION"
        case Task.REVOKE_CERTIFICATES if task.subject not in state.revocations:
            return "out, although another history has it", "repeat it with qkms cert revoke"
        case Task.REVOKE_CREDENTIAL if task.subject in state.tokens or task.subject in state.grants:
            return "valid, although another history has revoked it", "revoke it again"
        case Task.RAISE_POLICY if (read_topology(state).root_policy or 0) < task.number:
            return "with a weaker root policy than the backup's", "raise it with qkms root policy"
    return None


def _join(names: list[str]) -> str:
    more = f" and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else ""
    return ", ".join(names[:MAX_NAMED]) + more
