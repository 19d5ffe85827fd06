"""The losses that qkms promises to survive. An episode that would exceed them does nothing.

Every root in use must keep a holder, links must reach every member, and at most one of three or more voters may
lack its log.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.host import Host


class FaultBudget:
    """Decides whether a further fault stays within the losses that qkms promises to survive.

    `at_risk` is the one node that may lose its roots at any moment, and so does not count as a holder.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.at_risk: Host | None = None

    def may_lose_roots(self, *hosts: Host) -> bool:
        """True if other members hold every root, and one of them can seed the next."""
        truth = self._cluster.truth
        others = [other for other in self._cluster.holders if other not in (*hosts, self.at_risk)]
        if not any(other.name in truth.voters for other in others):
            return False
        return all(any(other.holds(root) for other in others) for root in truth.roots_in_use)

    def may_end(self, *hosts: Host) -> bool:
        """True if the nodes may be killed now. In seal mode `peers` that loses their roots."""
        return self._cluster.plan.seal != "peers" or self.may_lose_roots(*hosts)

    def may_have_members(self, voters: Collection[str], learners: Collection[str]) -> bool:
        """True if a root could reach all of these members."""
        sites = self._cluster.plan.sites
        if sites is None:  # any two nodes get keys
            return True
        # Without relaying, a KME answers no request about a node of its own: a lone site is not discovered.
        is_hidden = sites.declared == "none" and not sites.relaying and len(sites.list_sites(voters)) < 2
        return sites.connects(voters, learners) and not is_hidden

    def may_lose_log(self, host: Host) -> bool:
        """True if the other voters are a majority that has every committed entry."""
        cluster = self._cluster
        leader = self._cluster.leader
        if leader is None or leader.node is None or self.at_risk is not None or not self.may_lose_roots(host):
            return False
        voters = set(leader.node.base.replica.status().configuration.voters)
        is_settled = voters == set(cluster.truth.voters) and not any(cluster.hosts[v].is_newcomer for v in voters)
        # A third voter does not count if its promotion would be lost with this log.
        others = (cluster.hosts[name].node for name in voters - {host.name})
        has_three = any(node and len(node.base.replica.status().configuration.voters) > 2 for node in others)
        return is_settled and ((len(voters) > 2 and has_three) or host.name not in voters)

    @contextmanager
    def reserve_loss(self, host: Host) -> Iterator[bool]:
        """Yields True if the node may lose its roots at any moment of the block."""
        if self.at_risk is not None or not self.may_lose_roots(host):
            yield False
            return
        self.at_risk = host
        try:
            yield True
        finally:
            self.at_risk = None

    @contextmanager
    def reserve_end(self, host: Host) -> Iterator[bool]:
        """Yields True if the node may end, or be sealed, at any moment of the block."""
        if self._cluster.plan.seal != "peers":
            yield True
            return
        with self.reserve_loss(host) as allowed:
            yield allowed
