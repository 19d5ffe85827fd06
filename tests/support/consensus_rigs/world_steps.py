"""Short steps and queries on a simulated cluster of engines."""

from consensus_rigs.raft_world import RaftWorld
from qkms_node.consensus.raft.proposals import Proposal


def others(world: RaftWorld, *names: str) -> list[str]:
    return [name for name in world.nodes if name not in names]


def term_of(world: RaftWorld, name: str) -> int:
    raft = world.nodes[name].raft
    assert raft is not None
    return raft.core.term


def done(world: RaftWorld, proposal: Proposal) -> bytes:
    assert world.run(20, until=lambda: proposal.result is not None)
    assert isinstance(proposal.result, bytes), proposal.result
    return proposal.result


def write(world: RaftWorld, name: str, count: int) -> None:
    for _ in range(count):
        done(world, world.propose(name))
