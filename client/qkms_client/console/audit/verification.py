"""Verifies the audit logs as `qkms audit verify` does, and shows the result as a verdict."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from qkms_client.console.frame.layout import listing, notice, shown
from qkms_client.console.frame.live import follow, is_transient
from qkms_client.console.polling.monitor import Monitor
from qkms_client.errors import QkmsError
from qkms_client.flows.audit.verdicts import (
    compare_gaps,
    describe_new_log,
    excuse_earlier_gaps,
    is_unread,
    mark_loss,
)
from qkms_client.types import Member
from qkms_client.types.access import AuditVerdict

BROKEN = "BROKEN"
_COLUMNS = ("node", "log", "verdict", "records", "anchors", "first broken", "problem")
_ADVICE = (
    "Records were altered or deleted, by someone or by a faulty disk. Keep the files unchanged, and run "
    "qkms audit verify for the next steps."
)
Results = Mapping[str, Sequence[AuditVerdict] | QkmsError | None]
"""Each node's verdicts, or its error. It is None while the node works."""


@dataclass(frozen=True)
class Summary:
    """The verdict on all logs, with its reasons and a row for each log."""

    tone: str
    title: str
    texts: Sequence[str]
    rows: Sequence[Sequence[object]]


def summarize(results: Results, members: Sequence[Member]) -> Summary:
    """Damage anywhere is an alarm. The logs count as intact only if every node that was asked says so."""
    verdicts = [(node, each) for node, found in results.items() if isinstance(found, Sequence) for each in found]
    asked = {node for node, _ in verdicts}
    holders = [each for each in members if each.joined and (not each.witness or each.id in asked)]
    unasked = [each.id for each in holders if each.id not in results]
    texts = [describe_new_log(f"{each.chain} of {node}") for node, each in verdicts if each.other_anchors]
    mutations = [pair for pair in verdicts if pair[1].chain == "mutations"]
    has_all = bool(holders) and all(each.id in asked for each in holders)
    lost = compare_gaps(mutations, texts.append, has_all=has_all)
    lost = excuse_earlier_gaps(lost, [each.add_time for each in holders], texts.append)
    rows = [_describe(node, mark_loss(each, lost)) for node, each in verdicts]
    for node, found in results.items():
        if not isinstance(found, Sequence):
            rows.append((node, "", "verifying…" if found is None else "unknown", "", "", "", found))
    rows.sort(key=lambda row: row[2] != BROKEN)
    states = {row[2] for row in rows}
    if BROKEN in states:
        damaged = ", ".join(dict.fromkeys(str(row[0]) for row in rows if row[2] == BROKEN))
        return Summary("bad", f"ALARM: the audit log is damaged at {damaged}.", [_ADVICE, *texts], rows)
    if "verifying…" in states:
        return Summary("off", "Verifying…", [], rows)
    if states != {"intact"}:
        return Summary("warn", "Some logs could not be verified.", texts, rows)
    others = [f"This says nothing about {', '.join(unasked)}."] if unasked else []
    return Summary(
        "warn" if texts else "good", f"The logs of {', '.join(results)} are intact.", texts + others, rows
    )


def _describe(node: str, verdict: AuditVerdict) -> tuple[object, ...]:
    state = "intact" if verdict.intact else "unknown" if is_unread(verdict) else BROKEN
    return (
        node,
        verdict.chain,
        state,
        verdict.records,
        verdict.anchors,
        verdict.broken_record or None,
        verdict.problem,
    )


class Verification:
    """The part of the page with the result of the last verification."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._tasks: dict[str, asyncio.Task[Sequence[AuditVerdict] | QkmsError]] = {}
        self._start_time = datetime.now(UTC)
        follow(self._read, self._draw)

    def start(self, nodes: Sequence[str]) -> None:
        """Verifies the logs of these nodes, in place of an earlier verification."""
        self.stop()
        self._start_time = datetime.now(UTC)
        self._tasks = {node: asyncio.create_task(self._verify(node)) for node in nodes}

    def retry(self, nodes: Sequence[str]) -> None:
        """Asks those of these nodes again that had not responded."""
        for node, result in self._list_results().items():
            if node in nodes and isinstance(result, QkmsError) and is_transient(result):
                self._tasks[node] = asyncio.create_task(self._verify(node))

    def stop(self) -> None:
        """Ends the nodes' work, and forgets the result."""
        for task in self._tasks.values():
            task.cancel()
        self._tasks = {}

    async def _verify(self, node: str) -> Sequence[AuditVerdict] | QkmsError:
        try:
            return await self._monitor.client.verify_audit(node)
        except QkmsError as error:
            return error

    def _list_results(self) -> Results:
        return {node: task.result() if task.done() else None for node, task in self._tasks.items()}

    def _read(self) -> tuple[Summary, datetime] | None:
        if not self._tasks:
            return None
        reference = self._monitor.reference
        return summarize(self._list_results(), reference.members if reference else ()), self._start_time

    def _draw(self, found: tuple[Summary, datetime] | None) -> None:
        if found is not None:
            summary, time = found
            notice(summary.tone, summary.title, *summary.texts, f"The verification began at {shown(time)}.")
            listing(_COLUMNS, summary.rows, "", unwrapped=("node",), is_bad=lambda row: row[2] == BROKEN)
