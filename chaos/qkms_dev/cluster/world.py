"""A cluster with its users: two services, the operator, and an observer with the operator's identity."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from qkms_client import Client, load_profile
from qkms_client.errors import QkmsError
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.observe import LEADER_TIMEOUT_S, Observer
from qkms_dev.cluster.waits import NotYet, OnProgress, patient, wait_for

HANDOVER_S = 0.5


@dataclass(frozen=True)
class World:
    """A cluster and its clients."""

    cluster: Cluster
    payments: Client
    ledger: Client
    operator: Client
    observer: Observer

    @property
    def nodes(self) -> tuple[str, ...]:
        """Ids of the initial nodes, in order."""
        return self.cluster.layout.nodes

    def others(self, *nodes: str) -> list[str]:
        """All nodes except these."""
        return [node for node in self.nodes if node not in nodes]

    def new_root_epoch(self) -> int:
        """Replaces the active root epoch, waits until all nodes have the new one, and returns its number."""
        root = self.operator.status().active_root
        assert root is not None
        self.operator.rotate_root(expected_epoch=root.epoch)
        self.observer.wait_root(root.epoch + 1)
        return root.epoch + 1

    def lead(self, node: str) -> None:
        """Hands leadership to `node`, and waits until it leads. Raises WaitExpired."""

        def probe() -> None:
            try:
                if (leader := self.observer.wait_leader()) != node:
                    self.operator.transfer_leadership(node)
                    raise NotYet(f"{leader} leads")
            except QkmsError as error:
                raise NotYet(str(error)) from None

        wait_for(f"{node} to lead", probe, LEADER_TIMEOUT_S, poll_s=HANDOVER_S)

    def logged(self) -> str:
        """The concatenated logs of all processes, without a last line that is still being written."""
        logs = [path.read_text() for path in sorted(self.cluster.layout.logs.iterdir())]
        return "".join(log[: log.rfind("\n") + 1] for log in logs)


@contextmanager
def world_of(cluster: Cluster, on_progress: OnProgress = lambda _: None) -> Iterator[World]:
    """The world of a prepared cluster, with clients that know the present members and are closed on exit.

    `on_progress` receives what the observer's waits see.
    """
    layout = cluster.layout
    endpoints = {node: cluster.network.rpc(node) for node in cluster.nodes}
    serving = {node: address for node, address in endpoints.items() if node not in layout.witnesses}

    def client(profile: Path, nodes: dict[str, str]) -> Client:
        known = load_profile(profile)
        return Client(replace(known, endpoints=nodes, pin_endpoints=True, timeout_s=patient(known.timeout_s)))

    with (
        client(layout.service_profile("payments"), serving) as payments,
        client(layout.service_profile("ledger"), serving) as ledger,
        client(layout.profile, endpoints) as operator,
    ):
        yield World(
            cluster, payments, ledger, operator, Observer(operator, endpoints, on_progress, layout.witnesses)
        )
