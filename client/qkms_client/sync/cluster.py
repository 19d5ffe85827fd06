"""ClusterService and QkdService: status, QKD links, and the root."""

# Generated from aio/cluster.py by `make sync-client`: edit that file.
from uuid import UUID

from qkms_client.errors import QkmsError, Unavailable
from qkms_client.flows.cluster import status as flows
from qkms_client.sync.runner import Runner
from qkms_client.transport.base_client import new_request_id
from qkms_client.types import Link, LinkAlarm, LinkSample, NodeStatus, RootRotation


class ClusterCalls(Runner):
    """The status of the nodes, their QKD links, and the root."""

    def status(self, node: str | None = None, *, timeout: float | None = None) -> NodeStatus:
        """Returns a node's view of itself and of the cluster. This also works without a quorum.

        Args:
            node: The id of the member to ask; by default, any healthy one.
        """
        return self._run(flows.status(self._shared, self._check_node(node), timeout))

    def status_of_all(self, *, timeout: float | None = None) -> dict[str, NodeStatus | QkmsError]:
        """Returns the status of every node in the profile and of every other member, or the error of its call.

        Args:
            timeout: The time for each node. The default is the time limit of one attempt, and a third of it for
                the connection to a node that the profile lacks, or that its peers do not reach either.
        """
        limit = self.profile.attempt_timeout_s if timeout is None else timeout
        hurried = timeout is None

        def fetch(node: str) -> NodeStatus | QkmsError:
            if not nodes.get(node, True):
                return Unavailable(f"{node} has been added, but has not joined yet")
            try:
                return self._run(flows.status(self._shared, node, limit, hurried=hurried))
            except QkmsError as error:
                return error

        found: dict[str, NodeStatus | QkmsError] = {}
        while True:  # A status may name further members.
            nodes = self._run(flows.list_known_nodes(self._shared))
            new = [node for node in nodes if node not in found]
            if not new and hurried:
                new = flows.list_overdue(found, self.endpoints)
                hurried = False
            if not new:
                return {node: found[node] for node in nodes}
            results = list(self._in_order(fetch, new, len(new)))
            found |= zip(new, results, strict=True)

    def list_nodes(self, *, timeout: float | None = None) -> list[str]:
        """Returns the ids of the members that have joined, including witnesses. Those in the profile come first.

        If the profile has `pin_endpoints`, returns only its nodes.

        Args:
            timeout: If no node responds within this time, the call returns the members known so far. The default
                is the time limit of one attempt.
        """
        limit = self.profile.attempt_timeout_s if timeout is None else timeout
        return self._run(flows.list_nodes(self._shared, limit))

    def list_links(self, node: str | None = None, *, timeout: float | None = None) -> list[Link]:
        """Returns the QKD links of a node.

        Args:
            node: The id of the member to ask; by default, any healthy one.
        """
        return self._run(flows.list_links(self._shared, self._check_node(node), timeout))

    def list_link_alarms(
        self, node: str | None = None, *, history: bool = False, timeout: float | None = None
    ) -> list[LinkAlarm]:
        """Returns the active alarms of a node's links, the most severe first.

        Args:
            node: The id of the member to ask; by default, any healthy one.
            history: Returns every recorded change of every alarm instead, the oldest first.
        """
        flow = flows.list_link_alarms(self._shared, self._check_node(node), history=history, timeout=timeout)
        return self._run(flow)

    def list_link_samples(self, node: str, peer: str, *, timeout: float | None = None) -> list[LinkSample]:
        """Returns samples of a link's status: one per minute of the last day, and then the latest ones.

        Args:
            node: The id of the member at one end of the link.
            peer: The other end of the link.

        Raises:
            LinkNotFound: There is no such link.
        """
        return self._run(flows.list_link_samples(self._shared, self._check_node(node), peer, timeout))

    def reset_link_baseline(
        self, node: str, peer: str, *, kme: str = "", timeout: float | None = None
    ) -> float | None:
        """Lets a node learn the usual error rate (QBER) of a link again.

        This clears the alarm QBER_RISE at this end only. Its earlier readings no longer count for `max_qber`.

        Args:
            node: The id of the member at one end of the link.
            peer: The other end of the link.
            kme: The id of the KME, which is required if the link has several.

        Returns:
            The old baseline, or None if there was none.

        Raises:
            LinkNotFound: There is no such link.
        """
        return self._run(flows.reset_link_baseline(self._shared, self._check_node(node), peer, kme, timeout))

    def rotate_root(
        self,
        *,
        expected_epoch: int | None = None,
        request_id: str | UUID | None = None,
        timeout: float | None = None,
    ) -> RootRotation:
        """Requests a new root epoch.

        The epoch becomes active once a quorum has confirmed it. To learn when, watch the keys or poll the status.

        Args:
            expected_epoch: The epoch that must be active now.

        Raises:
            EpochConflict: The active epoch is not the expected one.
            StoreExhausted: The KME has too few QKD keys.
        """
        return self._run(flows.rotate_root(self._shared, new_request_id(request_id), expected_epoch, timeout))
