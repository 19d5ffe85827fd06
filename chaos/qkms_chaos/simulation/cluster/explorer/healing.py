"""What the manual tells an operator to do after a mishap, and what a healthy cluster looks like."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from qkms_chaos.simulation.cluster.checks.recovery import Recovery
from qkms_chaos.simulation.cluster.episodes.disasters import type_continue_alone
from qkms_chaos.simulation.cluster.episodes.witnesses import trust_witness
from qkms_chaos.simulation.cluster.explorer.walk import CALL_S, Walk
from qkms_client import QkmsError, RootPolicy
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.service.root_epochs.seed_keys import ONE_SITE

ROUND_S = 2.0
ROUNDS = 30
PATIENT_ROUNDS = 3
"""The rounds without a leader after which the operator steps in."""


class Healing:
    """Brings the cluster of a walk to rest. `remedy` names the runbook that restored its quorum, if one had to."""

    def __init__(self, walk: Walk, recovery: Recovery) -> None:
        self._walk = walk
        self._cluster = walk.cluster
        self._recovery = recovery
        self.remedy = ""

    async def run(self) -> None:
        """Ends the outages and follows the manual. Reports a breach of `recovers` if that does not help."""
        cluster = self._cluster
        await self._walk.end_outage()
        leaderless = 0
        for _ in range(ROUNDS):
            leaderless = 0 if cluster.leader else leaderless + 1
            with suppress(QkmsError):
                if cluster.leader:
                    await self._tidy_up()
                elif leaderless > PATIENT_ROUNDS:
                    await self._restore_quorum()
            if await cluster.wait_until(lambda: not any(self._list_problems()), ROUND_S):
                return
        cluster.runtime.breach("recovers", "; ".join(self._list_problems()))

    async def _tidy_up(self) -> None:
        cluster = self._cluster
        walk = self._walk
        for host in cluster.members:
            if host.is_sealed:
                await cluster.unseal(host.name, CALL_S)
        for name in sorted((walk.lost | walk.unjoined) & cluster.truth.members.keys()):
            await cluster.operator.remove_member(name, timeout=CALL_S)
        if walk.replacing:
            await walk.replace(*walk.replacing)
        advice = "\n".join(host.node._background.describe_waiting() for host in cluster.holders if host.node)
        learners = sorted(cluster.truth.members.keys() - set(cluster.truth.voters))
        if "qkms cluster promote" in advice or ONE_SITE in advice:
            for name in learners:
                await cluster.operator.promote_member(name, timeout=CALL_S)
        if ONE_SITE in advice and not (learners or walk.replacing):
            known = await cluster.operator.get_topology(timeout=CALL_S)
            declared = replace(known.declared, root_policy=RootPolicy.PREFER_QKD)
            await cluster.operator.set_topology(declared, expected_revision=known.revision, timeout=CALL_S)

    async def _restore_quorum(self) -> None:
        """Trusts the witness if the status offers that. Continues alone only if half of the voters are lost."""
        cluster = self._cluster
        statuses = {host: host.node.base.replica.status() for host in cluster.holders if host.node}
        if not cluster.truth.latest.revision and not any(each.witness_ahead for each in statuses.values()):
            self._reinstall_founders()
            return
        for host, status in statuses.items():
            if status.witness_ahead:
                self.remedy = "trust-witness"
                await trust_witness(cluster, host.name)
                return
        for host, status in statuses.items():
            configuration = status.configuration
            if not host.is_newcomer and not configuration.is_quorum(configuration.voters.keys() - self._walk.lost):
                self.remedy = "continue-alone"
                with host.keep_down():
                    host.kill()
                    for other in cluster.hosts.values():
                        if other is not host:
                            self._walk.lose(other)
                    cluster.truth.lose_entries()
                    await type_continue_alone(cluster, host)
                return

    def _reinstall_founders(self) -> None:
        """A cluster that has committed nothing may have to bootstrap again, which needs every founder."""
        founders = [host.name for host in self._cluster.members]
        while self._walk.lost:
            self._cluster.install(self._walk.lost.pop(), founders, joining=False)

    def _list_problems(self) -> Iterator[str]:
        leader = self._cluster.leader
        if leader and leader.node:
            with leader.node.base.store.view() as state:
                declared = get_declaration(state)
                witnesses = state.members.keys() & self._cluster.plan.topology.witnesses
            if set(declared.witnesses) != witnesses or not declared.sites:
                yield "the configured topology is not recorded"
        if self._walk.replacing:
            yield "the replacement has not finished"
        yield from self._recovery.list_unfinished()
