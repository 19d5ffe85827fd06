"""Use cases of QkdService: status, alarms and samples of this node's links, and resetting a baseline."""

import time
from collections.abc import Iterable
from heapq import merge

from qkms_node.access.guard import Guard
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.links import LastStatus, Links
from qkms_node.service.qkd.monitoring.alarms import Alarm
from qkms_node.service.qkd.monitoring.link_view import LinkView
from qkms_node.service.qkd.monitoring.sample import LinkSample
from qkms_node.service.qkd.partner_link import PartnerLink


class LinkReporter:
    """Reports links as this node last saw them; needs no quorum."""

    def __init__(
        self,
        node_id: str,
        guard: Guard,
        store: LedgerStore,
        members: Members,
        links: Links,
        partners: Iterable[PartnerLink] = (),
    ) -> None:
        self._node_id = node_id
        self._guard = guard
        self._store = store
        self._members = members
        self._links = links
        self._partners = {partner.peer: partner for partner in partners}

    def list_statuses(self, principal: str) -> dict[str, LastStatus | None]:
        """Returns the last status of this node's links, by peer node id or `partners/ID`."""
        self._guard.require(principal, "links.list")
        peers = *sorted(self._links.peers), *self._partners
        return {peer: self._of(peer).last_statuses.get(peer) for peer in peers}

    def list_alarms(self, principal: str, *, history: bool) -> list[Alarm]:
        """Raised alarms of this node's links, most severe first; or all stored changes, oldest first."""
        self._guard.require(principal, "links.list")
        monitors = self._links.monitor, *(partner.links.monitor for partner in self._partners.values())
        if history:
            return list(merge(*(monitor.steps for monitor in monitors), key=lambda step: step.change_s))
        return list(merge(*(monitor.raised for monitor in monitors), key=lambda alarm: -alarm.severity))

    def list_samples(self, principal: str, peer: str) -> list[LinkSample]:
        """Returns the samples of the link to `peer`, oldest first. Raises QkmsError LINK_NOT_FOUND."""
        self._guard.require(principal, "links.list")
        self._require_link(peer)
        return list(self.get_view(peer).samples())

    def reset_baseline(self, principal: str, peer: str, kme: str) -> float | None:
        """Resets a link's baseline and last day; returns the old baseline. Raises QkmsError LINK_NOT_FOUND."""
        self._guard.require(principal, "sites.set")
        self._require_link(peer)
        monitor = self._of(peer).monitor
        views = [view for view in monitor.views.values() if view.peer == peer]
        named = [view for view in views if kme in ("", view.kme)]
        if len(named) != 1:
            known = ", ".join(sorted(view.kme for view in views))
            raise InvalidField("kme_id", f"must name one KME of {self._node_id} for its link to {peer}: {known}")
        previous = named[0].baseline
        monitor.reset_baseline(named[0], principal, time.time())
        return previous

    def _of(self, peer: str) -> Links:
        return self._partners[peer].links if peer in self._partners else self._links

    def _require_link(self, peer: str) -> None:
        if peer not in self._links.peers and peer not in self._partners:
            raise QkmsError("LINK_NOT_FOUND", f"{self._node_id} has no QKD link to {peer}", peer=peer)

    def get_view(self, peer: str) -> LinkView:
        """Returns the monitor's view of the link to `peer`, for the serving KME."""
        return self._of(peer).view(peer)

    def get_sae_ids(self) -> dict[str, tuple[str, str]]:
        """Returns the SAE ids at this end and at the far end of each link, by peer."""
        with self._store.view() as state:
            local = self._members.sae_id(state)
            members = self._members.peers(state)
        found = {peer: (local, members[peer].sae_id if peer in members else "") for peer in self._links.peers}
        return found | {peer: (p.section.local_sae_id, p.section.sae_id) for peer, p in self._partners.items()}

    def describe_problem(self, peer: str) -> str:
        """Returns why a link is not usable now; empty if it is."""
        return self._partners[peer].describe_problem() if peer in self._partners else self._links.problem(peer)
