"""The page about the audit logs: a search that starts with the newest records, and their verification."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from nicegui import ui

from qkms.plurals import count_of
from qkms_client.console.audit_search import AuditSearch
from qkms_client.console.layout import PAGE, listing, page_layout, problem
from qkms_client.console.live import TICK_S, follow, is_transient
from qkms_client.console.monitor import Monitor
from qkms_client.errors import QkmsError
from qkms_client.types.access import AuditChain, AuditRecord

_CHAINS = {AuditChain.CALLS: "calls to the nodes", AuditChain.MUTATIONS: "changes of the cluster"}
_ALL = "all nodes"
_ANY_TIME = "any time"
_CUSTOM = "from … until …"
_PERIODS = {
    "last 15 minutes": timedelta(minutes=15),
    "last hour": timedelta(hours=1),
    "last 24 hours": timedelta(days=1),
    "last 7 days": timedelta(days=7),
}
_COLUMNS = ("time", "node", "principal", "via", "call", "resource", "result", "request")
_FETCHED = 200
"""Records to ask a node for at first."""


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/audit")
    def audit_page() -> None:
        with page_layout("/audit", monitor):
            _AuditPage(monitor)


class _AuditPage:
    """The form, and the page of its results that is open."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._search: AuditSearch | None = None
        self._task: asyncio.Task[None] | None = None
        self._page = 0
        self._notes: list[str] = []
        self._verified: dict[str, list[tuple[object, ...]]] = {}
        self._add_form()
        follow(self._read_verdicts, _show_verdicts)
        follow(self._read_problems, lambda texts: [*map(problem, texts)])
        with ui.row().classes("items-center w-full"):
            self._newer = ui.button("Newer", on_click=lambda: self._turn(-1)).props("no-caps outline")
            self._older = ui.button("Older", on_click=lambda: self._turn(1)).props("no-caps outline")
            self._position = ui.label().classes("opacity-70")
        follow(self._read_rows, lambda rows: listing(_COLUMNS, rows, "", sortable=False, unwrapped=("node",)))
        ui.timer(TICK_S, self._tick)
        ui.context.client.on_delete(self._stop)

    def _add_form(self) -> None:
        with ui.row().classes("items-center w-full gap-2"):
            self._chain = ui.select(_CHAINS, value=AuditChain.CALLS, label="Log")
            self._node = ui.select([_ALL, *self._monitor.present], value=_ALL, label="Node")
            self._period = ui.select([_ANY_TIME, *_PERIODS, _CUSTOM], value=_ANY_TIME, label="Time")
            self._start = ui.input("From (UTC)")
            self._end = ui.input("Until (UTC)")
            self._principal = ui.input("Principal", placeholder="*/service/payments")
            self._resource = ui.input("Resource", placeholder="payments")
            self._code = ui.input("Code", placeholder="PERMISSION_DENIED")
        with ui.row().classes("items-center w-full gap-2"):
            ui.button("Search", on_click=self._begin).props("no-caps")
            ui.button("Verify", on_click=self._verify).props("no-caps outline")
            self._hides_routine = ui.checkbox("Hide polls, audit queries and anchors", value=True).props("dense")
        for time in (self._start, self._end):
            time.props("type=datetime-local stack-label").bind_visibility_from(
                self._period, "value", value=_CUSTOM
            )
        for text in (self._start, self._end, self._principal, self._resource, self._code):
            text.props("outlined dense").on("keydown.enter", self._begin)
        for choice in (self._chain, self._node, self._period):
            choice.props("outlined dense").on_value_change(self._begin)
        self._hides_routine.on_value_change(self._begin)

    def _begin(self) -> None:
        """Starts a new search."""
        self._stop()
        chain = self._chain.value
        self._verified = {}
        try:
            start, end = self._read_times()
        except (ValueError, OverflowError) as error:
            self._search = AuditSearch({}, hides_routine=False)
            self._notes = [str(error)]
            return
        nodes, self._notes = self._choose_nodes()
        if chain is AuditChain.MUTATIONS and nodes:  # equal on all nodes
            revisions = {node: status.revision for node, status in self._monitor.responding.items()}
            nodes = [max(nodes, key=lambda node: revisions.get(node, 0))]
            self._notes = []
        resource = self._resource.value.strip()
        logs = {
            node: self._monitor.client.query_audit(
                chain,
                node=node,
                principal=self._principal.value.strip(),
                resource=f"*/{resource}" if "*" in resource[1:] and "/" not in resource else resource,
                code=self._code.value.strip(),
                start_time=start,
                end_time=end,
                newest_first=True,
                page_size=_FETCHED,
            )
            for node in nodes
        }
        of_all = self._node.value == _ALL

        async def list_gaps(read: list[str], since: datetime | None) -> list[str]:
            return await self._monitor.client._list_audit_gaps(chain, read, since or start, end, of_all=of_all)

        self._search = AuditSearch(
            logs,
            hides_routine=self._hides_routine.value,
            list_gaps=list_gaps,
            own_principal=self._monitor.principal,
        )

    def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = None
        self._page = 0

    def _read_times(self) -> tuple[datetime | None, datetime | None]:
        """In UTC, like all times on the pages. Raises ValueError."""
        if self._period.value in _PERIODS:
            return datetime.now(UTC) - _PERIODS[self._period.value], None
        if self._period.value != _CUSTOM:
            return None, None
        start, end = (
            datetime.fromisoformat(field.value).replace(tzinfo=UTC) if field.value else None
            for field in (self._start, self._end)
        )
        if start and end and start >= end:
            raise ValueError("From must be earlier than Until.")
        return start, end

    def _choose_nodes(self) -> tuple[list[str], list[str]]:
        """The nodes to read, and a note for each that is left out because it does not respond."""
        nodes = self._monitor.present if self._node.value == _ALL else [self._node.value]
        polled = {node: self._monitor.nodes.get(node) for node in nodes}
        # Whoever may not read the status may still read the audit.
        down = {node: seen for node, seen in polled.items() if isinstance(seen, QkmsError) and is_transient(seen)}
        return [node for node in nodes if node not in down], [_describe_gap(*each) for each in down.items()]

    def _tick(self) -> None:
        if (options := [_ALL, *self._monitor.present]) != self._node.options:
            self._node.set_options(options, value=self._node.value if self._node.value in options else _ALL)
        if self._search is None:
            self._begin()
        search = self._search
        first = self._page * PAGE
        assert search is not None
        is_searching = len(search.found) <= first + PAGE and not search.is_complete
        if is_searching and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(search.extend(first + PAGE + 1))
        last = min(len(search.found), first + PAGE)
        texts = [f"Records {first + 1} to {last}, newest first."] if last > first else []
        if is_searching or (self._task is not None and not self._task.done()):
            texts.append("Searching…")
        elif last == len(search.found):
            end = "No older records" if last else "No records found"
            texts.append(f"{end} in the logs that could be read." if self._read_problems() else f"{end}.")
        self._position.set_text(" ".join(texts))
        self._newer.set_enabled(self._page > 0)
        self._older.set_enabled(len(search.found) > first + PAGE)

    def _turn(self, step: int) -> None:
        if self._search is not None and 0 <= (self._page + step) * PAGE < len(self._search.found):
            self._page += step

    def _read_rows(self) -> list[tuple[object, ...]]:
        found = self._search.found[self._page * PAGE :][:PAGE] if self._search else []
        return [_describe(node, record) for node, record in found]

    def _read_problems(self) -> list[str]:
        errors = self._search.errors if self._search else {}
        gaps = [f"Records may be missing: {gap}." for gap in self._search.gaps] if self._search else []
        return [*self._notes, *(_describe_gap(*each) for each in errors.items()), *gaps]

    async def _verify(self) -> None:
        nodes = self._monitor.present if self._node.value == _ALL else [self._node.value]
        verified = self._verified = {node: [(node, "", "verifying…", "", "", "")] for node in nodes}

        async def verify(node: str) -> None:
            try:
                verified[node] = [
                    (node, one.chain, "intact" if one.intact else "BROKEN", one.records, one.anchors, one.problem)
                    for one in await self._monitor.client.verify_audit(node)
                ]
            except QkmsError as error:
                verified[node] = [(node, "", "unknown", "", "", str(error))]

        await asyncio.gather(*map(verify, nodes))

    def _read_verdicts(self) -> list[tuple[object, ...]]:
        return [row for rows in self._verified.values() for row in rows]


def _show_verdicts(rows: Sequence[Sequence[object]]) -> None:
    listing(("node", "log", "verdict", "records", "anchors", "problem"), rows, "", unwrapped=("node",))


def _describe_gap(node: str, error: QkmsError) -> str:
    return f"Records of {node} are missing: {error}"


def _describe(node: str, record: AuditRecord) -> tuple[object, ...]:
    in_aws = record.metadata.get("awsPrincipalArn")
    return (
        record.time,
        node,
        f"{record.principal} for {in_aws}" if in_aws else record.principal,
        " ".join(filter(None, (record.listener, record.tls_group, record.credential))),
        record.method,
        f"{record.resource} for {record.subject}" if record.subject else record.resource,
        f"{record.code}, {count_of(record.count, 'time')}" if record.count else record.code,
        f"DAMAGED: {record.damage}" if record.damage else record.request_id,
    )
