"""Takes a minority away from a healthy cluster, whose other nodes must then serve every call."""

import asyncio
from contextlib import ExitStack, suppress
from functools import partial

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.episodes.clients import SETTLE_S, is_healthy
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.witnesses import trust_witness
from qkms_chaos.simulation.cluster.host import Host
from qkms_client import QkmsError, Rule

DETECTION_S = 4.0
ELECTIONS = 10
"""How many election timeouts the others get, after DETECTION_S to notice the loss."""
SERVING_S = 2.0


async def lose_minority(episode: EpisodeContext) -> None:
    """Takes a minority away, and checks the invariant `majority-serves`. It needs a phase to itself."""
    cluster = episode.cluster
    if not await cluster.wait_until(partial(is_whole, episode), SETTLE_S) or not (lost := _choose(episode)):
        return
    needs_trust = _needs_trust(episode, lost)
    election_s = DETECTION_S + ELECTIONS * cluster.plan.election_timeout_ms / 1000
    with ExitStack() as stack:
        for host in lost:
            _take_away(episode, host, stack)
        await asyncio.sleep(election_s)
        others = [host.name for host in cluster.holders if host not in lost and host.name in cluster.truth.voters]
        if needs_trust:
            for name in others:
                with suppress(QkmsError):  # the witness may be trusted already
                    await trust_witness(cluster, name)
            await asyncio.sleep(election_s)
        cluster.must_serve = dict.fromkeys(others, cluster.runtime.now)
        await asyncio.gather(asyncio.sleep(SERVING_S), *(_write(episode, name) for name in others))
        cluster.must_serve = {}
    cluster.runtime.reach("a majority serves beside a lost minority")


def is_whole(episode: EpisodeContext) -> bool:
    """Whether every member runs and has caught up, and no change of the voters is pending."""
    cluster = episode.cluster
    leader = episode.cluster.leader
    if not is_healthy(cluster) or leader is None or leader.node is None:
        return False
    is_settled = set(leader.node.base.replica.status().configuration.voters) == set(cluster.truth.voters)
    return is_settled and all(host.node and not host.is_newcomer for host in cluster.members)


def _choose(episode: EpisodeContext) -> list[Host]:
    """Chooses the voters to lose: the largest minority, or none if the fault budget forbids that.

    With a witness it chooses only one, because a second loss may need an operator to trust the witness.
    """
    cluster = episode.cluster
    voters = [cluster.hosts[name] for name in cluster.truth.voters]
    size = min((len(voters) - 1) // 2, 1 if cluster.plan.topology.witnesses else len(voters))
    lost = sorted(episode.rng.sample(voters, len(voters)), key=lambda host: host is not episode.host)[:size]
    return lost if episode.budget.may_lose_roots(*lost) else []


def _needs_trust(episode: EpisodeContext, lost: list[Host]) -> bool:
    """Whether this is the second failure in a row: only a witness will have the last committed entries."""
    leader = episode.cluster.leader
    if leader is None or leader.node is None or leader not in lost:
        return False
    status = leader.node.base.replica.status()
    holding = {name for name in status.configuration.voters if status.held.get(name, 0) >= status.commit_index}
    return bool(holding) and holding <= status.witnesses


def _take_away(episode: EpisodeContext, host: Host, stack: ExitStack) -> None:
    way = episode.rng.choice(("isolated", "paused", "killed", "switched off"))
    episode.trace(way, host.name)
    if way == "isolated":
        stack.enter_context(episode.cluster.isolate(host.name))
    elif way == "paused" and host.process is not None:
        host.process.paused = True
        stack.callback(host.process.resume)
    else:
        stack.enter_context(host.keep_down())
        (host.kill if way == "killed" else host.lose_power)()


async def _write(episode: EpisodeContext, node: str) -> None:
    """Reports a breach unless a write at this node succeeds. The services' reads are judged meanwhile."""
    cluster = episode.cluster
    async with cluster.connect(OPERATOR, [node], timeout_s=SERVING_S + 5) as client:
        try:
            await client.create_policy(f"served-{node}", [Rule(("keys.get",), ("*",))])
        except QkmsError as error:
            cluster.runtime.breach("majority-serves", f"{node} does not write: {error}")
