"""Changes the members of a simulated cluster as an operator would, and waits until Raft has followed."""

from qkms_chaos.simulation.cluster.configuration import get_member
from simulations.directed import wait_for_root


async def add_learner(sim, name, **place):
    """Adds a spare machine; returns it once it holds the root."""
    member = get_member(name)
    await sim.operator.add_member(name, member.raft_address, member.rpc_address, **place)
    sim.install(name, sim.truth.members, joining=True)
    await wait_for_root(sim)
    return sim.hosts[name]


async def add_voter(sim, name):
    """Adds a spare machine and promotes it."""
    await add_learner(sim, name)
    await sim.operator.promote_member(name)
    await _wait_for_configuration(sim, lambda configuration: name in configuration.voters)


async def remove(sim, name):
    """Removes a member, and leaves it running."""
    await sim.operator.remove_member(name)
    await _wait_for_configuration(sim, lambda configuration: not configuration.has(name))


async def _wait_for_configuration(sim, condition):
    def holds():
        return all(host.node and condition(host.node.base.replica.status().configuration) for host in sim.members)

    assert await sim.wait_until(holds, 20), "Raft does not follow the member records"
