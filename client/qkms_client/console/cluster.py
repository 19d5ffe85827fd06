"""The page about the cluster itself: members, traffic, backups and history."""

from collections.abc import Sequence
from datetime import UTC, datetime

from nicegui import ui

from qkms_client.console.frame import charts
from qkms_client.console.frame.charts import Curve, Panel
from qkms_client.console.frame.layout import heading, listing, page_layout, shown
from qkms_client.console.frame.live import Live, follow
from qkms_client.console.polling.monitor import Monitor
from qkms_client.console.polling.view import NOT_RESPONDING, View
from qkms_client.descriptions.roots import name_epochs
from qkms_client.errors import Category, QkmsError
from qkms_client.types import HistoryCause, Member, NodeStatus, Role
from qkms_client.types.roots import RecoveryInfo
from qkms_client.verdict.checks import describe_duration
from qkms_client.verdict.histories import describe_history
from qkms_client.verdict.members import Condition, has_quorum, survey
from qkms_client.verdict.sites import describe_encryptor_keys

_COLUMNS = ("member", "site", "role", "state", "behind", "release", "certificate until", "next step")
_ERRORS = Curve("refused: the caller's fault", "refused", charts.AMBER), Curve("failed", "failed", charts.RED)
_PANELS = (
    Panel("requests/s", [Curve("all requests", "requests", charts.BLUE)], least=1),
    Panel("errors/s", _ERRORS, least=1),
)
_CAUSES = {
    HistoryCause.BACKUP_RESTORED: "a backup was restored",
    HistoryCause.CONTINUED_ALONE: "a node continued alone",
}


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/cluster")
    def cluster_page() -> None:
        with page_layout("/cluster", monitor):
            heading("Members")
            follow(
                lambda: list_members(monitor),
                lambda rows: listing(_COLUMNS, rows, is_bad=_is_dead, unwrapped=("member", "site")),
            )
            heading("Backups and history")
            follow(lambda: describe_past(monitor, datetime.now(UTC)), lambda texts: [*map(ui.label, texts)])
            Live(monitor, monitor.client.get_recovery, _show_recovery)
            follow(lambda: describe_encryptor_keys(monitor.nodes), _show_encryptor_keys)
            charts.add_chart("Requests and errors", _PANELS, lambda: monitor.traffic)
            columns = ("node", "requests/s", "refused/s", "failed/s")
            follow(lambda: _list_rates(monitor), lambda rows: listing(columns, rows, "No node responds."))
            note = "Counted since the console started, on every listener, with the console's own polls."
            ui.label(note).classes("text-caption opacity-70")


def _show_encryptor_keys(text: str) -> None:
    if text:
        heading("Keys for encryptors in two sites")
        ui.label(f"{text}.")


def list_members(view: View) -> list[tuple[object, ...]]:
    """A row for each member; while no node responds, for each that is polled."""
    found = survey(view.nodes)
    if found is None:
        return [(node, "", "", _name_silence(view, node), "", "", "", view.nodes.get(node)) for node in view.asked]
    conditions = {member.id: member.condition for member in found.members}
    return [_describe_member(view, member, conditions[member.id]) for member in found.reference.members]


def _name_silence(view: View, node: str) -> str:
    if (error := view.nodes.get(node)) is None:
        return "waiting"
    return (
        "status denied" if isinstance(error, QkmsError) and error.category is Category.DENIED else NOT_RESPONDING
    )


def _is_dead(row: Sequence[object]) -> bool:
    return row[_COLUMNS.index("state")] in (NOT_RESPONDING, "another history")


def describe_past(view: View, now: datetime) -> list[str]:
    """Sentences on the newest backup, and on the restore or `continue-alone` that started this history."""
    found = survey(view.nodes)
    if found is None:
        return ["Unknown until a node responds."]
    backups = {node: status.backup for node, status in sorted(found.statuses.items()) if status.backup}
    if last := max((each.last_time for each in backups.values() if each.last_time), default=None):
        texts = [f"The newest backup is {describe_duration(now - last)} old, from {shown(last)}."]
    else:
        texts = ["No backup is known." if backups else "These nodes do not report backups."]
    for node, backup in backups.items():
        if backup.interval:
            failure = f" The last one failed: {backup.failure}" if backup.failure else ""
            texts.append(f"{node} makes a backup every {describe_duration(backup.interval)}.{failure}")
    if (history := found.reference.history) is None:
        return [*texts, "No restore or continue-alone is recorded."]
    if history.cause is HistoryCause.HISTORY_KEPT:
        return [*texts, f"History {history.id}: {describe_history(history)}."]
    return [
        *texts,
        f"History {history.id} began at {shown(history.start_time)}, when "
        f"{_CAUSES.get(history.cause, 'the ledger started again')}. Earlier changes after revision "
        f"{history.base_revision} ({shown(history.base_time)}) are lost. New key versions have numbers from "
        f"{history.first_version}.",
    ]


def _describe_member(view: View, member: Member, condition: Condition) -> tuple[object, ...]:
    status = view.responding.get(member.id)
    roles = [
        member.role.name.lower() if member.role else "being removed",
        *(["witness"] if member.witness else []),
        *(["leader"] if status and status.role is Role.LEADER else []),
    ]
    state, step = _describe_state(member, condition, status)
    version, expiry = (status.version, status.certificate_expire_time) if status else (None, None)
    behind = None if state == NOT_RESPONDING else view.count_behind(member.id)
    return member.id, member.site, roles, state, behind, version, expiry, member.trouble or step


def _describe_state(member: Member, condition: Condition, status: NodeStatus | None) -> tuple[str, str]:
    """A member's state, and what to do about it."""
    if condition is Condition.SEPARATE:
        return "another history", "see the alarm above"
    if status is None:
        if condition is Condition.UNREACHED:
            return f"{NOT_RESPONDING} here, but connected to its peers", ""
        return "not joined" if condition is Condition.NOT_JOINED else NOT_RESPONDING, "start it, or see its log"
    if status.seal is not None and status.seal.sealed and not member.witness:
        return "sealed", f"qkms unseal --node {member.id}"
    return "running" if has_quorum(status) else "running, without a quorum", next(iter(status.warnings), "")


def _list_rates(monitor: Monitor) -> list[tuple[str, ...]]:
    return [
        (node, *(f"{rate:,.1f}" for rate in monitor.rates[node].values()))
        if node in monitor.rates
        else (node, *["unknown" if status.call_counts else f"not reported by {status.version}"] * 3)
        for node, status in sorted(monitor.responding.items())
    ]


def _show_recovery(recovery: RecoveryInfo) -> None:
    if recovery.set_id:
        epochs = name_epochs(recovery.epochs) if recovery.epochs else "no root epoch yet"
        ui.label(
            f"{recovery.threshold} of {recovery.share_count} shares open {epochs}. "
            "Save a backup with: qkms backup save FILE"
        )
    else:
        ui.label("There is no recovery key. Create one with: qkms recovery init --help")
