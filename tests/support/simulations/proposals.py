"""Proposals and read barriers at the replicas of a simulated cluster, without the SDK and its retries."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from itertools import count

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_node.consensus.model.replica import ConsensusError
from qkms_node.ledger.commands import CreateTenant, Request, encode_command

REFUSED = {"NOT_COMMITTED", "NO_QUORUM"}
"""The outcomes that promise that a proposal has no effect."""


def read_status(host):
    """The status of the node's replica."""
    return host.node.base.replica.status()


def read_names(host):
    """The names of the proposals that the node has applied."""
    with host.node.base.store.view() as state:
        return set(state.tenants)


async def call_replica(host, call):
    """Awaits `call(replica)` in the node's process. Returns OK, the error's code, or GONE without a node."""
    if host.node is None:
        return "GONE"
    replica = host.node.base.replica
    outcome = asyncio.Queue()

    async def run():
        try:
            await call(replica)
            outcome.put_nowait("OK")
        except ConsensusError as error:
            outcome.put_nowait(error.code)

    host.process.on_death.append(lambda: outcome.put_nowait("GONE"))
    host.process.spawn(run())
    return await outcome.get()


async def read_barrier(host, timeout_s=5):
    """Returns the outcome of a read barrier at the node."""
    return await call_replica(host, lambda replica: replica.read_barrier(timeout_s))


def encode_proposal(name):
    """A command that creates the tenant `name`."""
    return encode_command(CreateTenant(Request(name, bytes(32), OPERATOR.uri), name, "", (), 0, 0, 0))


class Proposals:
    """Proposes each name once. `outcomes`: what the proposer was told. `applied`: how often the log has it."""

    def __init__(self, sim):
        self._sim = sim
        self.outcomes = {}
        self.applied = Counter()
        sim.truth.listeners.append(self._count)

    def _count(self, command, outcome, state):
        if isinstance(command, CreateTenant):
            self.applied[command.tenant_id] += 1

    async def propose(self, host, name, timeout_s=5):
        """Returns the outcome, like `call_replica`."""
        command = encode_proposal(name)
        self.outcomes[name] = await call_replica(host, lambda replica: replica.propose(command, timeout_s))
        return self.outcomes[name]

    @asynccontextmanager
    async def keep_proposing(self, clients=6, timeout_s=5):
        """During the block, each client proposes at one member after the other."""
        ended = asyncio.Event()

        async def run(client):
            for turn in count():
                members = self._sim.members
                await self.propose(members[(client + turn) % len(members)], f"load-{client}-{turn}", timeout_s)
                await asyncio.sleep(0.1)
                if ended.is_set():
                    return

        running = asyncio.gather(*map(run, range(clients)))
        yield
        ended.set()
        await running

    async def wait_for(self, more, outcome="OK"):
        """Returns when `more` further proposals have had this outcome."""
        goal = len(self.select(outcome)) + more
        assert await self._sim.wait_until(lambda: len(self.select(outcome)) >= goal, 20), f"too few are {outcome}"

    def select(self, *outcomes):
        """The names of the proposals with one of these outcomes."""
        return {name for name, outcome in self.outcomes.items() if outcome in outcomes}

    async def check(self):
        """Asserts that all members have each acknowledged proposal once, no refused one, and the same state."""
        members = await wait_for_agreement(self._sim)
        assert set(self.applied.values()) == {1}
        assert self.select("OK") <= set(self.applied)
        assert not self.select(*REFUSED) & set(self.applied)
        assert all(read_names(host) == set(self.applied) for host in members)


async def wait_for_agreement(sim):
    """Returns the members, once all of them run and have the latest state."""

    def agree():
        stores = [host.node and host.node.base.store for host in sim.members]
        is_level = all(store and store.revision == sim.truth.latest.revision for store in stores)
        return sim.leader and is_level and len({store.digest() for store in stores}) == 1

    assert await sim.wait_until(agree, 20), "the members do not agree"
    assert {await read_barrier(host) for host in sim.members} == {"OK"}
    assert await sim.wait_until(agree, 20), "the members do not agree"
    return sim.members


async def wait_for_successor(sim, old):
    """Returns the next leader, once the other members follow it."""

    def is_followed():
        leaders = {read_status(host).leader_id for host in sim.members if host is not old and host.node}
        return sim.leader not in (None, old) and leaders == {sim.leader.name}

    assert await sim.wait_until(is_followed, 10), "there is no successor"
    return sim.leader


def count_events(sim, host, event):
    """How often the nodes of this machine have logged the event."""
    return sum((who, what) == (host.name, event) for _, who, what, _ in sim.runtime.timeline)
