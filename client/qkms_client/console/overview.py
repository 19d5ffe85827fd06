"""The pages about the cluster itself: map and members."""

from nicegui import ui

from qkms_client.console import drawing
from qkms_client.console.layout import heading, listing, page_layout, show_errors, shown
from qkms_client.console.monitor import POLL_INTERVAL_S, Monitor
from qkms_client.errors import QkmsError
from qkms_client.types import AlarmSeverity, Member


def add_pages(monitor: Monitor) -> None:
    """Registers the pages."""

    @ui.page("/")
    def map_page() -> None:
        with page_layout("/"):
            picture = ui.html(sanitize=False).classes("w-full")
            root = ui.label()

            @ui.refreshable
            def alarms() -> None:
                rows = [
                    (alarm.severity.name.lower(), " - ".join(pair), alarm.cause, alarm.raise_time)
                    for pair, link in monitor.links.items()
                    for alarm in link.alarms
                    if alarm.severity is not AlarmSeverity.CLEARED
                ]
                rows += [
                    ("warning", name, warning, None)
                    for name, status in monitor.responding.items()
                    for warning in status.warnings
                ]
                rows += [("down", name, str(error), None) for name, error in _unresponsive(monitor).items()]
                heading("Alarms and warnings")
                listing(("severity", "where", "what", "since"), rows, "none: all is well")

            alarms()

            def draw() -> None:
                newest = max((status.applied_index for status in monitor.responding.values()), default=0)
                lag = {name: newest - status.applied_index for name, status in monitor.responding.items()}
                picture.set_content(drawing.cluster(monitor.nodes, monitor.links, lag) if monitor.nodes else "")
                root.set_text(root_text(monitor))
                alarms.refresh()

            draw()
            ui.timer(POLL_INTERVAL_S, draw)

    @ui.page("/cluster")
    async def cluster_page() -> None:
        with page_layout("/cluster"):
            heading("Members")
            with show_errors():
                leader = monitor.leader
                members = await monitor.client.list_members(leader.node_id if leader is not None else None)
                rows = [_member(monitor, member) for member in members]
                listing(("member", "role", "state", "behind", "release", "certificate until", "next step"), rows)
            heading("Recovery and backups")
            with show_errors():
                recovery = await monitor.client.get_recovery()
                if recovery.set_id:
                    epochs = ", ".join(map(str, recovery.epochs)) or "none yet"
                    ui.label(
                        f"{recovery.threshold} of {recovery.share_count} shares open the cluster's root epochs "
                        f"({epochs}). Save a backup with: qkms backup save FILE"
                    )
                else:
                    ui.label("There is no recovery key. Create one with: qkms recovery init --help")


def root_text(monitor: Monitor) -> str:
    """Describes how the active root epoch was seeded."""
    leader = monitor.leader
    if leader is None:
        return "No node responds."
    root = leader.root
    if root is None:
        return f"There is no root epoch yet. {leader.seeding}"
    count = len(root.qkd_key_ids)
    basis = (
        f"{count} QKD {'key' if count == 1 else 'keys'}, one for each link of its node,"
        if count
        else "no QKD keys"
    )
    if root.qkd_key_ids and root.qber < 1:
        basis += f", with a QBER of at most {root.qber:.1%}"
    relays = f", seen by the relays {', '.join(root.relays)}" if root.relays else ""
    waiting = f" The next one waits: {leader.seeding}" if leader.seeding else ""
    return f"Root epoch {root.epoch} has grade {root.grade} and rests on {basis}{relays}.{waiting}"


def _unresponsive(monitor: Monitor) -> dict[str, QkmsError]:
    return {name: seen for name, seen in monitor.nodes.items() if isinstance(seen, QkmsError)}


def _member(monitor: Monitor, member: Member) -> tuple[object, ...]:
    status = monitor.responding.get(member.id)
    sealed = status is not None and status.seal is not None and status.seal.sealed
    state = "no response" if status is None else "sealed" if sealed else "running"
    step = member.trouble
    if not step and status is None:
        step = "start it, or see its log"
    elif not step and sealed:
        step = f"qkms unseal --node {member.id}"
    elif not step and status is not None and status.warnings:
        step = status.warnings[0]
    return (
        member.id,
        member.role.name.lower() if member.role else "being removed",
        state,
        member.behind,
        status.version if status is not None else None,
        shown(status.certificate_expire_time) if status is not None else None,
        step,
    )
