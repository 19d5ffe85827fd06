"""What only clusters with a witness meet: a site that is cut off and then lost, and a witness that lies."""

import asyncio
from contextlib import suppress

from qkms.pki.development import Identity
from qkms.v1 import cluster_pb2 as pb
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext, RunContext
from qkms_chaos.simulation.cluster.forgery import Forger
from qkms_chaos.simulation.cluster.host import Host
from qkms_client import QkmsError
from qkms_client.transport.calls.call import call

PATIENCE_S = 5.0
"""How long an operator waits for a site before trusting the witness."""


async def cut_then_lose_site(episode: EpisodeContext) -> None:
    """Cuts the leader's site off from all but the witnesses, and then switches it off."""
    cluster = episode.cluster
    sites = episode.cluster.plan.topology
    site = sites.site_of[episode.host.name]
    with cluster.isolate(site, but=sites.witnesses):
        await asyncio.sleep(episode.rng.choice((0.05, min(episode.seconds / 2, 4))))
        if episode.budget.may_end(*cluster.list_hosts(site)):
            async with cluster.lose_site(site):
                await episode.wait()


async def forge_frames(episode: EpisodeContext) -> None:
    """Sends forged frames in the name of each witness, to the nodes whose Raft configuration marks it."""
    cluster = episode.cluster
    forgers = [Forger(cluster, name, episode.rng) for name in cluster.plan.topology.witnesses]
    while not episode.is_over:
        for forger in forgers:
            forger.send_any()
        await asyncio.sleep(episode.rng.uniform(0.01, 0.3))


async def keep_a_leader(run: RunContext) -> None:
    """Trusts the witness at each node that has offered that for a while, as an operator would. Runs forever."""
    cluster = run.cluster
    waiting = set[Host]()
    while True:
        await asyncio.sleep(PATIENCE_S)
        stuck = {host for host in cluster.members if host.node and host.node.base.replica.status().witness_ahead}
        for host in (host for host in cluster.members if host in stuck & waiting):
            with suppress(QkmsError):
                await trust_witness(cluster, host.name)
        waiting = stuck


async def trust_witness(cluster: Cluster, node: str, *, confirmed: bool = True) -> pb.TrustWitnessResponse:
    """Makes the call of `qkms-node trust-witness` on a node's machine. Raises QkmsError."""
    async with cluster.connect(Identity("node", node), [node]) as client:
        request = pb.TrustWitnessRequest(confirmed=confirmed)
        return await client._run(call(client._shared, request, pb.TrustWitnessResponse, only=node))
