"""What the nodes have reported of the cluster, combined for the pages. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from qkms.access_patterns import PARTNERS
from qkms_client.console.drawing import rank_link
from qkms_client.descriptions.links import name_alarm
from qkms_client.errors import QkmsError
from qkms_client.types import AlarmSeverity, Link, LinkAlarm, NodeStatus, Topology
from qkms_client.verdict.members import survey

Pair = tuple[str, str]
NOT_RESPONDING = "not responding"


@dataclass(kw_only=True)
class View:
    """The state of the cluster, as the nodes have reported it.

    Attributes:
        asked: The nodes that are polled.
        nodes: Each node's status, or why it did not respond. A node is missing until its first poll ends.
        reports: Each node's links, as it last reported them.
        link_errors: Why a node did not report its links in the last poll.
        topology: It is None if the cluster has no sites yet, or the caller may not read them.
    """

    asked: Sequence[str] = ()
    nodes: dict[str, NodeStatus | QkmsError] = field(default_factory=dict)
    reports: dict[str, Sequence[Link]] = field(default_factory=dict)
    link_errors: dict[str, QkmsError] = field(default_factory=dict)
    topology: Topology | None = None

    @property
    def responding(self) -> dict[str, NodeStatus]:
        """The nodes that respond."""
        return {name: status for name, status in self.nodes.items() if isinstance(status, NodeStatus)}

    @property
    def reference(self) -> NodeStatus | None:
        """The leader's view or, without one, the most trustworthy."""
        found = survey(self.nodes)
        return found.reference if found else None

    @property
    def present(self) -> list[str]:
        """The nodes that are polled, without silent ones that the profile lists although they were removed."""
        reference = self.reference
        responding = self.responding
        members = {member.id for member in reference.members} if reference else set()
        polled = dict.fromkeys([*self.asked, *self.nodes])
        return [node for node in polled if not members or node in members or node in responding]

    @property
    def links(self) -> dict[Pair, Link]:
        """For each two nodes, the worse of their current reports. If neither responds, the last one."""
        ranked = sorted(self._list_reports(), key=lambda link: (self.is_current(link), rank_link(link)))
        return {to_pair(link): link for link in ranked}

    @property
    def alarms(self) -> list[tuple[Link, LinkAlarm]]:
        """The alarms of the links, most severe first; one that both ends raise, once."""
        shown = self.links
        raised = [
            (link, alarm)
            for link in self._list_reports()
            if self.is_current(link) or link is shown[to_pair(link)]
            for alarm in link.alarms
            if alarm.severity > AlarmSeverity.CLEARED
        ]
        raised.sort(key=lambda each: each[1].severity)
        distinct = {(to_pair(link), alarm.kind): (link, alarm) for link, alarm in raised}
        return sorted(distinct.values(), key=lambda each: (-each[1].severity, to_pair(each[0])))

    @property
    def kmes(self) -> Mapping[str, str]:
        """The KME of each node: as it names it or, failing that, as a peer does."""
        # A partner's link may use another KME than the cluster's links, which come last and so take precedence.
        links = sorted(self._list_reports(), key=lambda link: not link.peer_node_id.startswith(PARTNERS))
        named = {link.peer_node_id: link.target_kme_id for link in links if link.target_kme_id}
        return named | {link.node_id: link.source_kme_id for link in links if link.source_kme_id}

    def is_current(self, link: Link) -> bool:
        """Whether the node that reported a link has done so in its last poll."""
        return link.node_id not in self.link_errors

    def name_state(self, link: Link) -> str:
        """Returns a link's state as `qkms links` names it, or says that it is no longer known."""
        return link.state_name if self.is_current(link) else f"unknown, last {link.state_name}"

    def name_alarms(self, link: Link) -> list[str]:
        """Returns the alarms of both ends of a link as `qkms links` names them, most severe first."""
        pair = to_pair(link)
        raised = [
            (alarm, bool(each.kmes))
            for node in pair
            for each in self.reports.get(node, ())
            if to_pair(each) == pair and (self.is_current(each) or each is link)
            for alarm in each.alarms
            if alarm.severity > AlarmSeverity.CLEARED
        ]
        raised.sort(key=lambda each: -each[0].severity)
        return list(dict.fromkeys(name_alarm(alarm, with_kme=has_several) for alarm, has_several in raised))

    def count_behind(self, node: str) -> int | None:
        """Returns how many log entries a member lacks, or None if the leader has no contact with it.

        A new leader assumes that a member lacks the whole log until that member has responded.
        """
        members = reference.members if (reference := self.reference) else ()
        return next(
            (each.behind for each in members if each.id == node and each.connected and not each.silent), None
        )

    def _list_reports(self) -> Iterator[Link]:
        for node in sorted(self.reports, reverse=True):
            yield from self.reports[node]


def to_pair(link: Link) -> Pair:
    """The two nodes of a link, whichever reports it."""
    return min(link.node_id, link.peer_node_id), max(link.node_id, link.peer_node_id)


def name_pair(pair: Pair) -> str:
    """The name of a link."""
    return " - ".join(pair)
