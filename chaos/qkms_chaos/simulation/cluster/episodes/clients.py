"""Takes away what a long-running client depends on: the node that it uses, or its platform's tokens."""

import asyncio
from contextlib import suppress
from functools import partial

from qkms_chaos.simulation.cluster.checks.uses import list_refusals
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.workload.service import CONTEXT, Service
from qkms_client import QkmsError

FAILOVER_S = 6.0
"""Time within which the client must be served again, apart from round trips."""
ROUND_TRIPS = 20
SETTLE_S = 30.0


async def seal_node_in_use(episode: EpisodeContext, service: Service | None = None) -> None:
    """Seals the node that a service uses, and checks the invariant `clients-fail-over`.

    It needs a phase to itself, so that the other nodes stay healthy. The default `service` is the roaming one.
    """
    cluster = episode.cluster
    service = service or episode.run.workload.services[-1]
    if len(cluster.holders) < 2 or not await cluster.wait_until(partial(is_healthy, cluster), SETTLE_S):
        return
    node = await service.process.spawn(_find_server(service, SETTLE_S))
    if node is None:
        return
    with episode.budget.reserve_end(host := cluster.hosts[node]) as allowed:
        if not allowed:
            return
        episode.run.kept_sealed[host] += 1
        await cluster.retry(partial(cluster.operator.seal, node))
        allowed_s = FAILOVER_S + ROUND_TRIPS * cluster.plan.round_trip_ms / 1000
        successor = await service.process.spawn(_find_server(service, allowed_s))
        if successor is not None:
            cluster.runtime.reach("a client leaves a sealed node")
        elif _choose_key(service) and is_healthy(cluster, but=host):
            cluster.runtime.breach(
                "clients-fail-over", f"{service.name} is not served {allowed_s:g} s after {node} was sealed"
            )
        episode.run.kept_sealed[host] -= 1


async def withhold_tokens(episode: EpisodeContext) -> None:
    """Leaves the pod with an expired token, or with none."""
    platform = episode.run.workload.platform
    is_missing = episode.rng.random() < 0.5
    with platform.withhold(is_missing=is_missing):
        await episode.wait()
    episode.cluster.runtime.reach("a pod has no fresh token")


def is_healthy(cluster: Cluster, but: Host | None = None) -> bool:
    """True if there is a leader, and every member but the witnesses has every root in use."""
    roots = cluster.truth.roots_in_use
    holders = [host for host in cluster.holders if host is not but]
    return bool(cluster.leader and roots) and all(host.holds(root) for host in holders for root in roots)


async def _find_server(service: Service, seconds: float) -> str | None:
    """The node that first encrypts for the service; None if none does in time, or no key may encrypt."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while key := _choose_key(service):
                with suppress(QkmsError):
                    header = (await service.client.encrypt(key, b"", context=CONTEXT)).header
                    return header.node_id if header else None
                await asyncio.sleep(0.2)
    return None


def _choose_key(service: Service) -> str | None:
    facts = service.cluster.truth.latest
    usable = (key for key in service.database.keys if not list_refusals(facts, service.begin("encrypt", key)))
    return next(usable, None)
