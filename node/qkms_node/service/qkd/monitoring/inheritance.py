"""Gives a node without a history of its links what the ledger knows of their alarms.

A rebuilt node, or the successor of one, would otherwise learn an eavesdropper's QBER as the baseline, clear the
alarm, and use the keys that were distilled meanwhile.
"""

from collections import defaultdict
from collections.abc import Callable, Collection

from qkms.access_patterns import PARTNERS
from qkms_node.ledger.members.succession import find_predecessor
from qkms_node.ledger.records import EventType
from qkms_node.ledger.roots.records import AlarmKind, AlarmSeverity, LinkAlarmRecord, alarm_name
from qkms_node.ledger.state import State
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.alarms import IMMEDIATE
from qkms_node.service.qkd.monitoring.link_view import PastAlarm


class AlarmInheritance:
    """Copies the alarms that the ledger knows into a new link history.

    `follow` opens the links that the ledger asks for.
    """

    def __init__(
        self, node_id: str, links: Links, store: LedgerStore, freshness: Freshness, follow: Callable[[], None]
    ) -> None:
        self._node_id = node_id
        self._links = links
        self._store = store
        self._freshness = freshness
        self._follow = follow

    async def step(self) -> None:
        """Does its work once. Call it before the node uses a QKD key or reports alarms. Raises QkmsError."""
        monitor = self._links.monitor
        if not monitor.awaits_ledger:
            return
        await self._freshness.ensure(LINEARIZABLE)
        self._follow()
        with self._store.view() as state:
            found = list_past_alarms(state, self._node_id, self._links.peers)
        if found:
            await self._links.poll()  # so that the monitor knows every KME
        if monitor.awaits_ledger:  # a caller may have done it meanwhile
            monitor.inherit(found)


def list_past_alarms(state: State, node_id: str, peers: Collection[str]) -> dict[str, list[PastAlarm]]:
    """Returns, by peer, the alarms that may have made keys suspect.

    For a link to a member, those are the alarms of this node and its predecessor. A partner's link may have been
    at any node, so the alarms of all present and former members count.
    """
    member = state.members.get(node_id)
    old = find_predecessor(state, member) if member else None
    own = {node_id, old.member.node_id} if old else {node_id}
    everybody = {*state.members, *state.former_members}
    names: dict[str, tuple[str, AlarmKind]] = {
        alarm_name(owner, peer, kind): (peer, kind)
        for peer in peers
        for owner in (everybody if peer.startswith(PARTNERS) else own)
        for kind in IMMEDIATE
    }
    removals = {each.revision for each in state.former_members.values()}
    found = defaultdict(list)
    worst: dict[str, int] = {}
    recovered_ms: dict[tuple[str, AlarmKind], int] = {}
    for event in (event for event in state.events if event.name in names):
        if event.type is EventType.LINK_ALARM_RAISED:
            worst[event.name] = max(event.state, worst.get(event.name, 0))
            continue
        peer, kind = names[event.name]
        severity = AlarmSeverity(worst.pop(event.name, AlarmSeverity.CRITICAL))
        suspect_s = (event.suspect_ms or 0) / 1000
        found[peer].append(PastAlarm(kind, severity, 0.0, event.time_ms / 1000, suspect_s=suspect_s))
        if event.revision not in removals:  # a removal clears the member's alarms, whatever the link does
            recovered_ms[peer, kind] = event.time_ms
    former = (alarm for each in state.former_members.values() for alarm in each.alarms or ())
    unresolved = (each for each in former if recovered_ms.get((each.peer_node_id, each.kind), 0) <= each.change_ms)
    for alarm in (*unresolved, *state.link_alarms.values()):
        if alarm_name(alarm.node_id, alarm.peer_node_id, alarm.kind) in names:
            found[alarm.peer_node_id].append(_convert(alarm))
    return found


def _convert(alarm: LinkAlarmRecord) -> PastAlarm:
    suspect_s = (alarm.suspect_ms or 0) / 1000
    return PastAlarm(alarm.kind, alarm.severity, alarm.raise_ms / 1000, None, alarm.baseline or None, suspect_s)
