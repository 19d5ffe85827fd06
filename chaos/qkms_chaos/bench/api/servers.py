"""The listeners that `bench-api` compares, and the single node that has two of them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path

from qkms.pki.development import Identity
from qkms.tls import client_context
from qkms_chaos.bench.api.work import CONTEXT, KEYS, Work, vary
from qkms_chaos.bench.measure import wrk
from qkms_chaos.bench.measure.figures import Cost
from qkms_chaos.bench.measure.load import Endpoint, Request, measure
from qkms_dev.cluster.config import EVERY_NODE
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.world import world_of
from qkms_node.setup.bootstrap import AUDIT_BYTES

PEER, TRANSIT, CRYPTO = TARGETS = ("vault", "transit", "crypto")
SERVICE = Identity("service", "payments")


@dataclass(frozen=True)
class Target:
    """A listener, and the encoding of work for it."""

    endpoint: Endpoint
    encode: Callable[[Work], Request]
    uses_wrk: bool = False

    def measure(self, work: Work, connections: int, seconds: float) -> Cost:
        """The cost per item. Raises CallsRefused."""
        request = self.encode(work)
        if self.uses_wrk:
            cost = wrk.measure(self.endpoint, request, CONTEXT.encode(), connections, seconds, work.minimum_bytes)
        else:
            cost = measure(self.endpoint, [vary(request)] * connections, seconds, work.minimum_bytes)
        return replace(cost, per_s=cost.per_s * work.items, cpu_us=cost.cpu_us / work.items)


def transit_target(endpoint: Endpoint, token: str) -> Target:
    """A transit API, of qkms or Vault."""
    return Target(endpoint, lambda work: work.encode_for_transit(endpoint.address, token))


@contextmanager
def single_node(folder: Path) -> Iterator[dict[str, Target]]:
    """Starts one node with the benchmark's keys, which audits and logs as after `init`. Yields its listeners."""
    layout = open_layout(folder, nodes=1)
    [(node, ports)] = layout.node_ports.items()
    crypto = f"{HOST}:{free_ports(1)[0]}"
    settings = {
        "rpc": {"crypto_listen": crypto},
        "qkd": None,
        "root": {"policy": "pqc_only"},
        "audit": {"max_bytes": AUDIT_BYTES},
        "log": {"served_calls": False},
    }
    with Cluster(layout, None, {EVERY_NODE: settings}) as cluster:
        cluster.prepare()
        cluster.start_members(cluster.nodes)
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            for name, key in KEYS.items():
                world.payments.create_key(name, algorithm=key.algorithm, timeout=60)
            token = world.operator.create_token(SERVICE.uri, ttl=timedelta(days=1)).token
        files = cluster.authority.issue(SERVICE)
        pids = [cluster.member(node).pid]
        mutual = client_context([files.ca], files.certificate, files.private_key, alpn=["h2"])
        transit = Endpoint(f"{HOST}:{ports.vault}", client_context([files.ca]), pids)
        yield {
            TRANSIT: transit_target(transit, token),
            CRYPTO: Target(Endpoint(crypto, mutual, pids, grpc=True), Work.encode_for_grpc),
        }
