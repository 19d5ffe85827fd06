"""The form of an audit search, whose values the address holds."""

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta

from nicegui import ui

from qkms.durations import parse_duration
from qkms_client.console.frame.address import Address
from qkms_client.types.access import AuditChain

_LOGS = {"": "calls to the nodes", "mutations": "changes of the cluster"}
_CUSTOM = "custom"
_PERIODS = {
    "": "any time",
    "15m": "last 15 minutes",
    "1h": "last hour",
    "24h": "last 24 hours",
    "7d": "last 7 days",
    _CUSTOM: "from … until …",
}
_PATTERNS = {
    "principal": "*/service/payments",
    "method": "Decrypt",
    "resource": "payments",
    "credential": "serial number or token id",
    "code": "PERMISSION_DENIED",
}
"""The filters that take a pattern, each with an example."""


@dataclass(frozen=True)
class Query:
    """What to search for. Each field is text as in the address, and an empty one is the default."""

    log: str
    node: str
    period: str
    start: str
    end: str
    principal: str
    method: str
    resource: str
    credential: str
    code: str
    refusals: str
    routine: str

    @property
    def chain(self) -> AuditChain:
        """The log to read."""
        return AuditChain.MUTATIONS if self.log else AuditChain.CALLS

    @property
    def filters(self) -> dict[str, str]:
        """The arguments of the SDK's search."""
        return {name: getattr(self, name) for name in _PATTERNS} | {"request_id": "", "metadata": ""}

    def read_times(self, now: datetime) -> tuple[datetime | None, datetime | None]:
        """Returns the period in UTC, like all times on the pages. Raises ValueError or OverflowError."""
        if self.period != _CUSTOM:
            return now - timedelta(seconds=parse_duration(self.period)) if self.period else None, None
        start, end = (
            datetime.fromisoformat(text).replace(tzinfo=UTC) if text else None for text in (self.start, self.end)
        )
        if start and end and start >= end:
            raise ValueError("From must be earlier than Until.")
        return start, end

    def check(self) -> None:
        """Raises ValueError for filters that the chosen log cannot answer."""
        if self.log and (self.credential or self.refusals):
            raise ValueError("Only calls name a credential, or are refused. Search the calls to the nodes.")


class AuditForm:
    """Calls `submit` after Enter, and after each choice from a list."""

    def __init__(self, address: Address, submit: Callable[[], object]) -> None:
        self._address = address
        node = address.get("node")
        with ui.row().classes("items-center w-full gap-2"):
            self._choices = {
                "log": ui.select(_LOGS, value=address.choose("log", _LOGS), label="Log"),
                "node": ui.select({node: node, "": "all nodes"}, value=node, label="Node"),
                "period": ui.select(_PERIODS, value=address.choose("period", _PERIODS), label="Time"),
            }
            self._texts = {
                "start": ui.input("From (UTC)", value=address.get("start")),
                "end": ui.input("Until (UTC)", value=address.get("end")),
            }
        for time in self._texts.values():
            time.props("type=datetime-local stack-label")
            time.bind_visibility_from(self._choices["period"], "value", value=_CUSTOM)
        with ui.row().classes("items-center w-full gap-2"):
            for name, example in _PATTERNS.items():
                self._texts[name] = ui.input(name.capitalize(), value=address.get(name), placeholder=example)
        with ui.row().classes("items-center w-full gap-x-4 gap-y-2") as self.buttons:
            ui.button("Search", on_click=submit).props("no-caps")
            self._switches = {
                "refusals": ui.checkbox("Only refusals and failures", value=bool(address.get("refusals"))),
                "routine": ui.checkbox(
                    "Show polls, audit queries and anchors", value=bool(address.get("routine"))
                ),
            }
        for text in self._texts.values():
            text.props("outlined dense").classes("qk-field").on("keydown.enter", submit)
        for choice in self._choices.values():
            choice.props("outlined dense stack-label").classes("qk-field").on_value_change(submit)
        for switch in self._switches.values():
            switch.props("dense").on_value_change(submit)

    def read(self) -> Query:
        """Returns what the form shows now."""
        values = {name: (field.value or "").strip() for name, field in (self._choices | self._texts).items()}
        return Query(**values, **{name: "1" if switch.value else "" for name, switch in self._switches.items()})

    def save(self, query: Query) -> None:
        """Writes a new search into the address. It begins at its first page."""
        self._address.update(asdict(query) | {"page": "", "at": ""})

    def offer_nodes(self, nodes: Sequence[str]) -> None:
        """Updates the list of nodes. The chosen one stays, even if it is no member."""
        choice = self._choices["node"]
        options = {"": "all nodes"} | {node: node for node in (*nodes, choice.value) if node}
        if options != choice.options:
            choice.set_options(options)
