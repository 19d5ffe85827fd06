"""The client of a command, which records what it changes in the cluster."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from qkms_client.cli.asking.confirmation import ask_for_approval
from qkms_client.cli.clients.effects import Effect, Effects
from qkms_client.cli.printing.failure import RETRY_FIELDS
from qkms_client.errors import ApprovalRequired
from qkms_client.flows.cluster.census import Census, take_census
from qkms_client.flows.cluster.local_node import Route, choose_local_node, describe_route, find_local_node
from qkms_client.flows.cluster.sites import recall_change
from qkms_client.profile import Profile
from qkms_client.sync.client import Client
from qkms_client.sync.stream import Stream
from qkms_client.transport.flow import Event, Flow, Send, Step
from qkms_client.types import Topology


class CommandClient(Client):
    """A client that records the effects of its command."""

    def __init__(self, profile: Profile, recorded: Effects) -> None:
        super().__init__(profile)
        self.wait_for_approvals(ask_for_approval)
        self._effects = recorded
        if profile.login is not None:  # commands read `endpoints` before their first call
            self.login()

    def is_witness(self, node: str) -> bool:
        """Whether a name is known to lead to a witness."""
        return self._shared.is_witness(node)

    def choose_local_node(self, nodes: Sequence[str]) -> str:
        """The first of these nodes that is in the profile's site, if it has one. Raises Unavailable."""
        return self._run(choose_local_node(self._shared, nodes, None))

    def find_local_node(self, timeout: float | None) -> str | None:
        """See `flows.cluster.local_node.find_local_node`."""
        return self._run(find_local_node(self._shared, timeout))

    def describe_route(self, node: str, timeout: float | None) -> Route:
        """See `flows.cluster.local_node.describe_route`."""
        return self._run(describe_route(self._shared, node, timeout or self.profile.attempt_timeout_s))

    def take_census(self, timeout: float | None = None) -> Census:
        """See `flows.cluster.census.take_census`."""
        return self._run(take_census(self._shared, timeout))

    def recall_change(self, request_id: UUID, intent: str) -> tuple[Topology, bool | None]:
        """See `flows.cluster.sites.recall_change`."""
        return self._run(recall_change(self._shared, str(request_id), intent))

    def _run[T](self, flow: Flow[T], stream: Stream | None = None) -> T:
        before = self._effects.last
        try:
            return super()._run(flow, stream)
        except Exception:
            self._effects.last = before  # the error itself reports the outcome of this call
            raise

    def _perform(self, step: Step, stream: Stream | None) -> Event:
        if not isinstance(step, Send) or not step.method.writes:
            return super()._perform(step, stream)
        request: Any = step.request
        expected = {name: str(getattr(request, name)) for name in RETRY_FIELDS if hasattr(request, name)}
        effect = Effect(step.method.name, getattr(request, "request_id", ""), expected)
        before = self._effects.last
        self._effects.last = effect
        event = super()._perform(step, stream)
        effect.responded = event.error is None
        if isinstance(event.error, ApprovalRequired):
            self._effects.last = before
        return event
