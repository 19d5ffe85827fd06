"""Keeps members with empty logs from bootstrapping a cluster that already exists.

The first election needs the vote of every configured member (`elections`). That is not enough once the cluster has
grown. Suppose that a, b and c are configured, d and e have joined, and then a, b and c lose their disks. They
would start a second cluster. So before a member with an empty log bootstraps, it waits for two things:

- The *remembered* members, which it knew before it lost its log, must confirm in a pre-vote that their logs are
  empty too.
- A short time must pass, in which the members of a running cluster would dial it. If a member that it does not
  know dials, it does not bootstrap, not even after a restart.

The disks of all members may also be missing only for the moment. So a member that has had a log bootstraps again
only if its operator asks for it, which sets `may_bootstrap`.
"""

from collections.abc import Iterable

from qkms_node.consensus.raft.core import Core


class ClusterExists(Exception):
    """This node has no log, and cannot reach the cluster that dials it."""

    code = "CLUSTER_EXISTS"


class Bootstrap:
    """Decides whether this member may take part in the election of a first leader.

    `awaited` has the remembered members that have not yet confirmed that their logs are empty.
    """

    def __init__(self, core: Core, remembered: Iterable[str], may_bootstrap: bool) -> None:
        self._core = core
        self.is_permitted = may_bootstrap
        self.awaited = frozenset(remembered)
        self._not_before = core.now() + core.timing.bootstrap_delay_s
        self._newcomer = core.journal.newcomer
        self._give_up_at = core.now() + core.timing.rejoin_timeout_s

    @property
    def allowed(self) -> bool:
        """Whether this member may help to elect a first leader.

        It is always true on a member that is no voter, such as one that is joining. The answer of such a member
        elects nobody, and only confirms that its log is empty.
        """
        blocked = self.awaited or self._newcomer.dialed_by or self._core.now() < self._not_before
        return (self.is_permitted and not blocked) or not self._core.members.is_voter

    def confirm_empty(self, peer: str) -> None:
        """Records that `peer` granted a pre-vote to this member's empty log."""
        self.awaited -= {peer}

    def note_unknown(self, peer: str) -> None:
        """Records that a node of this cluster has dialed, and is not admitted here. Raises DiskFault."""
        core = self._core
        if peer in core.members.configuration.members:  # it has dialed before the first tick, which admits it
            return
        if not core.last_term and self._newcomer.active and peer not in self._newcomer.dialed_by:
            self._newcomer.note_dialed(peer)
            # An admitted member usually introduces it a moment later.
            self._give_up_at = core.now() + core.timing.rejoin_timeout_s

    def step(self) -> None:
        """Raises ClusterExists if this member can neither bootstrap nor reach those who dialed it."""
        core = self._core
        peers = self._newcomer.dialed_by
        if not peers or core.last_term:
            return
        if peers & core.connected or (core.connected and not core.members.is_voter):
            self._give_up_at = core.now() + core.timing.rejoin_timeout_s
        if core.now() >= self._give_up_at:
            raise ClusterExists(
                f"{core.id} has no data, and was dialed by members of its cluster that it cannot reach: "
                f"{', '.join(sorted(peers))}. To rejoin, add them to [[cluster.members]] (see qkms cluster "
                "members --json), set joining = true in [cluster], and start it again. To bootstrap a new cluster "
                "instead, as for a restore, stop them, and empty this node's data_dir again"
            )
