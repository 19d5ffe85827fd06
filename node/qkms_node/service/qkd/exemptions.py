"""Tells the consensus engine with which peers it needs no QKD keys (`raft.link_keys`)."""

import asyncio

from qkms_node.config.node import Config
from qkms_node.consensus.model.replica import Replica
from qkms_node.ledger.sites.records import RootPolicy
from qkms_node.ledger.state import State
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore

PERIOD_S = 0.5


def find_exempt_peers(config: Config, members: Members, state: State) -> frozenset[str]:
    """Returns the peers with which Raft may communicate without QKD keys.

    These are the peers that have no link to this node's site. Unless `raft.link_keys` is `require_qkd`, they also
    include the peers for which this node can get no keys.
    """
    unlinked = members.find_unlinked(state)
    if config.raft.link_keys == "require_qkd":
        return unlinked
    topology = members.topology(state)
    return unlinked | {
        peer
        for peer in members.peers(state)
        if topology.root_policy is RootPolicy.PQC_ONLY or not topology.may_have_link(config.node.id, peer)
    }


async def follow_exemptions(config: Config, members: Members, store: LedgerStore, replica: Replica) -> None:
    """Keeps telling the consensus engine which peers are exempt. Runs forever.

    It begins with the ledger from the disk, and then waits until the node has caught up. A node that is catching
    up passes through old topologies, and those could cut the very connection over which it catches up.
    """
    while True:
        with store.view() as state:
            replica.exempt_from_link_keys(find_exempt_peers(config, members, state))
        await asyncio.sleep(PERIOD_S)
        while replica.status().staleness_s is None:  # noqa: ASYNC110  # the status has no event
            await asyncio.sleep(PERIOD_S)
