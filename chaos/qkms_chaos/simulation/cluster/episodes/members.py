"""Operators add, remove and replace members."""

import asyncio
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import get_member
from qkms_chaos.simulation.cluster.episodes.context import EpisodeContext
from qkms_chaos.simulation.cluster.episodes.sites import CALL_S, declare
from qkms_chaos.simulation.cluster.host import Host
from qkms_client import ReplacementAction, linearizable


async def add_member(episode: EpisodeContext) -> None:
    """Adds a free machine as a learner, and mostly promotes it."""
    cluster = episode.cluster
    operator = episode.cluster.operator
    busy = episode.run.busy
    host = next((host for host in cluster.hosts.values() if host.config is None and host not in busy), None)
    if host is None or not _stays_connected(episode, joining=host):
        return
    busy.add(host)
    await _join(episode, host)
    if episode.rng.random() < 0.8:
        await asyncio.sleep(episode.rng.uniform(0, episode.seconds))
        await cluster.retry(partial(operator.promote_member, host.name, request_id=uuid4()))
        cluster.runtime.reach("a member is promoted")
    busy.remove(host)


async def _join(episode: EpisodeContext, host: Host, replaces: str = "") -> None:
    cluster = episode.cluster
    if await cluster.retry(partial(_add, cluster, host.name, replaces)):
        await declare(episode.run)  # the links of a new site
    host.replace_disk()
    cluster.install(host.name, cluster.truth.members, joining=True)


async def _add(cluster: Cluster, name: str, replaces: str) -> bool:
    """Adds a learner, with its site if sites are declared. Returns whether links are declared too."""
    member = get_member(name)
    sites = cluster.plan.topology
    operator = cluster.operator
    add = partial(operator.add_member, name, member.raft_address, member.rpc_address, replaces=replaces)
    if cluster.plan.sites is None:
        await add()
        return False
    declared = (await operator.get_topology(consistency=linearizable())).declared
    is_placed = sites.declared != "none" or bool(declared.sites)
    await add(site=sites.site_of[name] if is_placed else None, witness=name in sites.witnesses)
    return (await operator.get_topology(consistency=linearizable())).declared.links is not None


def _stays_connected(episode: EpisodeContext, joining: Host | None = None, leaving: Host | None = None) -> bool:
    """True if links reach every member after this change, whatever becomes of those under way."""
    cluster = episode.cluster
    busy = episode.run.busy
    members = {host.name for host in (*cluster.members, *busy, joining) if host not in (None, leaving) and host}
    changing = {host.name for host in (*busy, joining) if host}
    voters = [name for name in cluster.truth.voters or sorted(members) if name in members - changing]
    return episode.budget.may_have_members(voters, members)


async def remove_member(episode: EpisodeContext) -> None:
    """Removes the member, lets it run for a while, and frees its machine."""
    cluster = episode.cluster
    host = episode.host
    busy = episode.run.busy
    if host in busy or any(member.is_newcomer for member in cluster.members):
        return
    if not _stays_connected(episode, leaving=host):
        return
    with episode.budget.reserve_loss(host) as allowed:
        if not allowed:
            return
        busy.add(host)
        await cluster.retry(partial(cluster.operator.remove_member, host.name, request_id=uuid4()))
        await cluster.wait_until(lambda: _is_out(episode))
    cluster.runtime.reach("a member is removed")
    await episode.wait()
    host.config = None
    host.kill()
    busy.remove(host)


def _is_out(episode: EpisodeContext) -> bool:
    """True if no running member still counts on this node's vote."""
    nodes = [host.node for host in episode.cluster.members]
    return all(
        node and episode.host.name not in node.base.replica.status().configuration.members for node in nodes
    )


async def replace_member(episode: EpisodeContext) -> None:
    """Replaces the member by a free machine of its kind, with the steps of `qkms cluster replace`."""
    cluster = episode.cluster
    old = episode.host
    busy = episode.run.busy
    witnesses = episode.cluster.plan.topology.witnesses
    await episode.run.workload.is_ready.wait()
    free = (host for host in cluster.hosts.values() if host.config is None and host not in busy)
    new = next((host for host in free if (host.name in witnesses) == (old.name in witnesses)), None)
    if new is None or old in busy or old not in cluster.members or not _stays_connected(episode, joining=new):
        return
    busy |= {old, new}
    plan = partial(cluster.operator.plan_replacement, old.name, new.name, host=new.name, timeout=CALL_S)
    while (action := (step := await cluster.retry(plan)).action) is not ReplacementAction.DONE:
        if action is ReplacementAction.ADD:
            await _join(episode, new, replaces=old.name)
        elif action is ReplacementAction.PROMOTE:
            await cluster.retry(partial(cluster.operator.promote_member, new.name, request_id=uuid4()))
        elif action is ReplacementAction.REMOVE:
            busy -= {old, new}
            await remove_member(episode)
            if old.name in cluster.truth.members:  # it is beyond the fault budget now
                return
            busy |= {old, new}
        elif step.predecessor and step.predecessor.removal_risk:
            busy -= {old, new}
            if not _stays_connected(episode, leaving=old):  # the successor is elsewhere, so the wait has no end
                return
            busy |= {old, new}
        await asyncio.sleep(episode.rng.uniform(0, 1))
    busy -= {old, new}
    cluster.runtime.reach("a member is replaced")
