"""Polls the cluster's state periodically, once for all pages. No node's poll waits for another's."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial

from qkms_client.aio.client import AsyncClient
from qkms_client.consistency import STALE_OK, Consistency
from qkms_client.console.polling.series import Point, Series, compute_rates
from qkms_client.console.polling.view import Pair, View, to_pair
from qkms_client.errors import Category, ProfileInvalid, QkmsError
from qkms_client.types import Link, LinkSample, NodeStatus
from qkms_client.verdict.credentials import read_caller
from qkms_client.verdict.judge import Verdict, judge

POLL_INTERVAL_S = 2.0
TIMEOUT_S = 3.0
DENIED_PAUSE = timedelta(minutes=1)
"""Each denied call is an audit record, so it is not repeated with every poll."""

log = logging.getLogger(__name__)


class Monitor(View):
    """The latest view with its verdict, and the figures of the last day. Raises ProfileInvalid."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__(asked=tuple(client.endpoints))
        self.client = client
        self.verdict: Verdict | None = None
        """None until a node with a quorum has responded, or the first poll of every node has ended."""
        self.curves: dict[Pair, Series] = {}
        self.rates: dict[str, dict[str, float]] = {}
        """Calls a second of each node that reports them."""
        self.traffic = Series()
        """The sum of `rates`."""
        self._caller = read_caller(client.profile)
        self._earlier: dict[str, NodeStatus | QkmsError] = {}
        """The response of each node before its latest one."""
        self._read_at: dict[str, datetime] = {}
        self._denied_at: dict[str, datetime] = {}
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    @property
    def writes_stopped(self) -> bool:
        """Whether nodes respond, but have no quorum."""
        return self.verdict is not None and self.verdict.writes is False

    @property
    def consistency(self) -> Consistency | None:
        """The consistency with which pages read: the default, or STALE_OK while there is no quorum."""
        return STALE_OK if self.writes_stopped else None

    @property
    def revision(self) -> int:
        """The newest revision of any node."""
        return max((status.revision for status in self.responding.values()), default=0)

    def describe_identity(self) -> str:
        """Names the cluster, once a node has responded, and the user."""
        cluster = f"cluster {reference.cluster_id}" if (reference := self.reference) else ""
        return " · ".join(filter(None, (cluster, self._caller.principal or "logged in by token")))

    @property
    def principal(self) -> str:
        """The principal under which the console calls. It is empty while a login has not succeeded."""
        try:
            return self.client.principal
        except ProfileInvalid:
            return ""

    async def run(self) -> None:
        """Polls until cancelled."""
        try:
            while True:
                with suppress(QkmsError):  # a renewal may be replacing the files
                    self._caller = read_caller(self.client.profile)
                for node in self.asked:
                    self._start(("node", node), partial(self._poll_node, node))
                await asyncio.sleep(POLL_INTERVAL_S)
                self._record_points()
        finally:
            for task in self._tasks.values():
                task.cancel()

    def _start(self, name: Hashable, poll: Callable[[], Coroutine[None, None, None]]) -> None:
        """Starts a poll, unless the last one of that name still runs."""
        if name not in self._tasks or self._tasks[name].done():
            self._tasks[name] = asyncio.create_task(poll())
            self._tasks[name].add_done_callback(_log_failure)

    async def _poll_node(self, node: str) -> None:
        try:
            status = await self.client.status(node, timeout=TIMEOUT_S)
        except QkmsError as error:
            self.nodes[node] = self.link_errors[node] = error
            self.rates.pop(node, None)
        else:
            self._measure(node, status)
            if node in self.nodes:
                self._earlier[node] = self.nodes[node]
            self.nodes[node] = status
            self._start(("links", node), partial(self._poll_links, node))
            self._start("topology", self._poll_topology)
            self._follow_members()
        self._judge()

    def _judge(self) -> None:
        """Updates the verdict.

        The first node to respond may be one that is cut off. So a first verdict without writes is held back until
        every node's poll has ended.
        """
        now = datetime.now(UTC)
        verdict = judge(self.nodes, now, self._caller, earlier=self._earlier, links=self.reports, is_grouped=True)
        if verdict.writes or self.verdict is not None or self.nodes.keys() >= set(self.asked):
            self.verdict = verdict

    def _measure(self, node: str, status: NodeStatus) -> None:
        before = self.nodes.get(node)
        now = datetime.now(UTC)
        self.rates.pop(node, None)
        if isinstance(before, NodeStatus) and before.start_time == status.start_time and status.call_counts:
            elapsed = max(now - self._read_at[node], timedelta(seconds=POLL_INTERVAL_S / 2))
            self.rates[node] = compute_rates(before.call_counts, status.call_counts, elapsed)
        self._read_at[node] = now

    def _follow_members(self) -> None:
        """Polls the nodes that have joined, and forgets those that were removed."""
        if (reference := self.reference) is None:
            return
        member_ids = {member.id for member in reference.members}
        joined = {member.id for member in reference.members if member.joined}
        wanted = [*self.client.endpoints, *([] if self.client.profile.pin_endpoints else sorted(joined))]
        self.asked = tuple(dict.fromkeys(wanted))
        for known in (self.nodes, self._earlier, self.rates, self.link_errors):
            for node in known.keys() - set(self.asked):
                del known[node]
        self.reports = {node: links for node, links in self.reports.items() if node in member_ids}

    async def _poll_topology(self) -> None:
        """Reads the topology, which needs no quorum. While no node responds, the last known one is kept."""
        reference = self.reference
        if reference is None or self._is_denied("topology"):
            return
        if self.topology and self.topology.header and self.topology.header.revision >= self.revision:
            return
        try:
            self.topology = await self.client.get_topology(consistency=STALE_OK, timeout=TIMEOUT_S)
        except QkmsError as error:
            self._note_denial("topology", error)

    async def _poll_links(self, node: str) -> None:
        if self._is_denied("links"):
            return
        try:
            links = await self.client.list_links(node, timeout=TIMEOUT_S)
        except QkmsError as error:
            self.link_errors[node] = error
            self._note_denial("links", error)
            return
        self.reports[node] = links
        self.link_errors.pop(node, None)
        for link in links:
            if to_pair(link) not in self.curves:
                self._start(("samples", to_pair(link)), partial(self._fetch_samples, link))

    async def _fetch_samples(self, link: Link) -> None:
        samples: list[LinkSample] = []
        with suppress(QkmsError):  # the curves then begin now
            samples = await self.client.list_link_samples(link.node_id, link.peer_node_id, timeout=TIMEOUT_S)
        self.curves[to_pair(link)] = Series(Point(each.time, _read_figures(each)) for each in samples if each.time)

    def _is_denied(self, what: str) -> bool:
        return what in self._denied_at and datetime.now(UTC) - self._denied_at[what] < DENIED_PAUSE

    def _note_denial(self, what: str, error: QkmsError) -> None:
        if error.category is Category.DENIED:
            self._denied_at[what] = datetime.now(UTC)

    def _record_points(self) -> None:
        """Adds the current figures to the charts. A figure that no node reports now leaves a gap."""
        now = datetime.now(UTC)
        links = self.links
        self.curves = {pair: series for pair, series in self.curves.items() if pair in links}
        for pair, series in self.curves.items():
            link = links[pair]
            figures = {**_read_figures(link), "used": link.expected_consumption}
            series.add(Point(now, figures if self.is_current(link) else {}))
        names = {name for rates in self.rates.values() for name in rates}
        self.traffic.add(Point(now, {name: sum(rates[name] for rates in self.rates.values()) for name in names}))


def _read_figures(sample: Link | LinkSample) -> dict[str, float | None]:
    stored = sample.stored_key_count
    limit = sample.max_key_count
    return {
        "qber": sample.qber,
        "skr": sample.skr,
        "fill": stored / limit if stored is not None and limit else None,
    }


def _log_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("a poll of the cluster failed", exc_info=task.exception())
