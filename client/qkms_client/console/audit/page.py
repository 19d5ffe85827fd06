"""The page about the audit logs: a search that starts with the newest records, and their verification."""

import asyncio
import time
from datetime import UTC, datetime, timedelta

from nicegui import ui

from qkms.plurals import count_of
from qkms_client.console.audit.form import AuditForm
from qkms_client.console.audit.search import AuditSearch
from qkms_client.console.audit.verification import Verification
from qkms_client.console.frame.address import get_address
from qkms_client.console.frame.layout import PAGE, listing, page_layout, problem, shown
from qkms_client.console.frame.live import TICK_S, follow, is_transient, set_stale
from qkms_client.console.polling.monitor import Monitor
from qkms_client.errors import QkmsError
from qkms_client.flows.audit.queries import Undecided
from qkms_client.flows.audit.spelling import explain_no_match
from qkms_client.types.access import AuditChain, AuditRecord

RETRY_S = 10.0
"""A search that has failed at a node is repeated this often, unless the node is known to be down."""
_COLUMNS = ("time", "node", "principal", "method", "resource", "code", "via", "request")
_DAMAGED = "DAMAGED"
_FETCHED = 200
"""Records to ask a node for at first."""


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/audit")
    def audit_page() -> None:
        with page_layout("/audit", monitor):
            _AuditPage(monitor)


class _AuditPage:
    """The search that was submitted last, and the page of its results that is open.

    New records push older ones to later pages. So beyond the first page, the address also holds the time of the
    search, and a repeated search ends at that time.
    """

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._address = get_address()
        self._task: asyncio.Task[None] | None = None
        self._form = AuditForm(self._address, self._submit)
        self._query = self._form.read()
        self._begin()
        with self._form.buttons:
            ui.space()
            ui.button("Verify", on_click=self._verify).props("no-caps outline")
        self._verification = Verification(monitor)
        self._edited = ui.label("These are the results of the previous search. Press Enter to start the new one.")
        self._edited.set_visibility(False)
        with ui.column().classes("w-full gap-2") as self._results:
            follow(self._read_problems, lambda texts: [*map(problem, texts)])
            with ui.row().classes("items-center w-full"):
                self._newer = ui.button("Newer", on_click=lambda: self._turn(-1)).props("no-caps outline")
                self._older = ui.button("Older", on_click=lambda: self._turn(1)).props("no-caps outline")
                self._position = ui.label().classes("opacity-70")
            follow(self._read_rows, _draw_rows).classes("qk-audit")
        self._readable = self._list_readable()
        ui.timer(TICK_S, self._tick)
        ui.context.client.on_delete(self._stop)
        ui.context.client.on_delete(self._verification.stop)

    @property
    def _first(self) -> int:
        """The position of the first record on the open page."""
        return (self._address.get_number("page") - 1) * PAGE

    def _submit(self) -> None:
        self._query = self._form.read()
        self._form.save(self._query)
        self._begin()

    def _begin(self) -> None:
        """Starts the search anew."""
        self._stop()
        query = self._query
        chain = query.chain
        self._begun_at = time.monotonic()
        self._health = self._read_health()
        self._time = datetime.now(UTC)
        self._hints: list[str] = []
        self._undecided: dict[str, Undecided] = {}
        try:
            query.check()
            if is_fixed := bool(self._first and self._address.get("at")):
                self._time = datetime.fromisoformat(self._address.get("at")).replace(tzinfo=UTC)
            start, end = query.read_times(self._time)
        except (ValueError, OverflowError) as error:
            self._search = AuditSearch({}, hides_routine=False)
            self._notes = [str(error)]
            return
        if is_fixed:
            end = min(end or self._time, self._time)
        nodes = self._list_readable()
        self._notes = [_describe_gap(*each) for each in self._find_down().items()]
        if chain is AuditChain.MUTATIONS and nodes:  # equal on all nodes
            revisions = {node: status.revision for node, status in self._monitor.responding.items()}
            nodes = [max(nodes, key=lambda node: revisions.get(node, 0))]
            self._notes = []
        client = self._monitor.client
        self._hints = list(explain_no_match(chain, **query.filters))
        self._undecided = {node: Undecided() for node in nodes}
        logs = {
            node: client._read_audit_backwards(chain, node, start, end, undecided, query.filters, _FETCHED)
            for node, undecided in self._undecided.items()
        }

        async def list_gaps(read: list[str], since: datetime | None) -> list[str]:
            return await client._list_audit_gaps(
                chain, read, since or start, end, of_all=not query.node, credential=query.credential
            )

        self._search = AuditSearch(
            logs,
            hides_routine=not (query.routine or query.method),
            list_gaps=list_gaps,
            own_principal=self._monitor.principal,
            only_refusals=bool(query.refusals),
        )

    def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = None

    def _list_nodes(self) -> list[str]:
        return [self._query.node] if self._query.node else self._monitor.present

    def _find_down(self) -> dict[str, QkmsError]:
        polled = {node: self._monitor.nodes.get(node) for node in self._list_nodes()}
        # Whoever may not read the status may still read the audit.
        return {node: seen for node, seen in polled.items() if isinstance(seen, QkmsError) and is_transient(seen)}

    def _list_readable(self) -> list[str]:
        down = self._find_down()
        return [node for node in self._list_nodes() if node not in down]

    def _read_health(self) -> tuple[set[str], bool]:
        return set(self._list_readable()), self._monitor.writes_stopped

    def _follow_cluster(self) -> None:
        """Repeats what an outage has spoiled, once the cluster has changed."""
        health = self._read_health()
        has_more_nodes = bool(health[0] - self._health[0])
        is_due = time.monotonic() - self._begun_at > RETRY_S and any(map(is_transient, self._search.failures))
        if has_more_nodes or is_due or (health != self._health and self._read_problems()):
            self._begin()
        readable = self._list_readable()
        self._verification.retry([node for node in readable if node not in self._readable])
        self._readable = readable

    def _tick(self) -> None:
        self._form.offer_nodes(self._monitor.present)
        self._follow_cluster()
        is_edited = self._form.read() != self._query
        self._edited.set_visibility(is_edited)
        set_stale(self._results, is_edited)
        search = self._search
        if search.is_complete and self._first >= len(search.found) > 0 and not self._read_problems():
            self._address.update({"page": -(-len(search.found) // PAGE)}, replaces=True)
        first = self._first
        is_searching = len(search.found) <= first + PAGE and not search.is_complete
        if is_searching and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(search.extend(first + PAGE + 1))
        last = min(len(search.found), first + PAGE)
        texts = (
            [f"Records {first + 1} to {last}, newest first, as of {shown(self._time)}."] if last > first else []
        )
        if is_searching or (self._task is not None and not self._task.done()):
            texts.append("Searching…")
        elif last == len(search.found):
            end = "No older records" if last else "No records found"
            texts.append(f"{end} in the logs that could be read." if self._read_problems() else f"{end}.")
            texts += [] if last else [f"{hint[0].upper()}{hint[1:]}." for hint in self._hints]
        self._position.set_text(" ".join(texts))
        self._newer.set_enabled(first > 0)
        self._older.set_enabled(len(search.found) > first + PAGE)

    def _turn(self, step: int) -> None:
        page = self._address.get_number("page") + step
        if page <= 1:
            self._address.update({"page": "", "at": ""})
        elif step < 0 or (page - 1) * PAGE < len(self._search.found):
            times = [
                record.time + timedelta(milliseconds=1) for _, record in self._search.found[:PAGE] if record.time
            ]
            self._address.update({"page": page, "at": f"{max([self._time, *times]):%Y-%m-%dT%H:%M:%S.%f}"})

    def _read_rows(self) -> list[tuple[object, ...]]:
        return [_describe(node, record) for node, record in self._search.found[self._first :][:PAGE]]

    def _read_problems(self) -> list[str]:
        gaps = [
            *self._search.gaps,
            *(text for node, each in self._undecided.items() for text in each.describe(node)),
        ]
        errors = [_describe_gap(*each) for each in self._search.errors.items()]
        return [*self._notes, *errors, *(f"Records may be missing: {gap}." for gap in gaps)]

    def _verify(self) -> None:
        self._verification.start(self._list_nodes())


def _draw_rows(rows: list[tuple[object, ...]]) -> None:
    code = _COLUMNS.index("code")
    unwrapped = ("time", "node")
    listing(_COLUMNS, rows, "", sortable=False, unwrapped=unwrapped, is_bad=lambda row: row[code] == _DAMAGED)


def _describe_gap(node: str, error: QkmsError) -> str:
    return f"Records of {node} are missing: {error}"


def _describe(node: str, record: AuditRecord) -> tuple[object, ...]:
    in_aws = record.metadata.get("awsPrincipalArn")
    resource = ", ".join(record.versions) or record.resource
    code = f"{record.code}, {count_of(record.count, 'time')}" if record.count else record.code
    return (
        record.time,
        node,
        f"{record.principal} for {in_aws}" if in_aws else record.principal,
        record.method,
        record.damage or (f"{resource} for {record.subject}" if record.subject else resource),
        _DAMAGED if record.damage else code,
        " ".join(filter(None, (record.listener, record.tls_group, record.credential))),
        record.request_id,
    )
