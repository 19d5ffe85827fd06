"""Random changes of the topology while roots travel, against a model of who shares a site."""

from itertools import combinations

from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from msgspec.structs import replace

from ledgers.ledger_machine import LedgerMachine
from ledgers.sites_world import attach, declare, found, stage
from qkms_node.ledger import commands as c
from qkms_node.ledger.sites.topology import read_topology

NODES = ("n1", "n2", "n3")
nodes = st.sampled_from(NODES)
places = st.tuples(*(st.sampled_from("aab") for _ in NODES))


class SitesInAnyOrder(LedgerMachine):
    """A declaration places every node; without one, nodes that have reported the same KME share a site."""

    COMMANDS = frozenset(
        {
            *(c.BootstrapTopology, c.DeclareTopology, c.ReportAttachment, c.RecordDirectHop),
            *(c.StageRoot, c.ConfirmRoot, c.ActivateRoot),
        }
    )

    def __init__(self):
        super().__init__()
        self.declared = {}
        self.kmes = {}
        self.hops = {}  # by epoch
        self.confirmed = set()

    def beginning(self):
        return found(*NODES)

    def site(self, node):
        return self.declared.get(node) or self.kmes.get(node, node)

    def is_split(self, epoch):
        return any(self.site(one) != self.site(other) for one, other in self.hops.get(epoch, ()))

    @rule(where=places, first=st.booleans(), stale=st.booleans(), stranger=st.sampled_from(("", "", "", "n9")))
    def declare(self, where, first, stale, stranger):
        wanted = dict(zip(NODES, where, strict=True))
        sites = {site: " ".join(n for n in NODES if wanted[n] == site) for site in "ab"}
        command = declare(self.world, sites | {"c": stranger})
        refusal = "TOPOLOGY_INVALID" if stranger else ""
        changes = wanted != self.declared
        if first:
            command = c.BootstrapTopology(command.declaration)
            refusal, changes = ("", False) if self.declared else (refusal, True)
        elif stale:
            command = replace(command, declaration=replace(command.declaration, revision=1))
            refusal = "TOPOLOGY_CONFLICT"
        if self.do(command, refusal, changes=changes).changed:
            self.declared = wanted

    @rule(node=st.sampled_from((*NODES, "n9")), kme=st.sampled_from("xy"))
    def report(self, node, kme):
        refusal = "" if node in NODES else "NOT_A_MEMBER"
        if self.do(attach(node, kme), refusal, changes=self.kmes.get(node) != kme).changed:
            self.kmes[node] = kme

    @rule()
    def seed(self):
        refusal = "EPOCH_CONFLICT" if len(set(map(self.site, NODES))) == 1 else ""
        refusal = "ROTATION_PENDING" if self.world.state.staged_epoch else refusal
        if self.do(stage(self.world, "n1", "n3"), refusal).changed:
            self.confirmed = set()

    @precondition(lambda self: self.world.state.last_epoch)
    @rule(pair=st.sampled_from(list(combinations(NODES, 2))))
    def pass_directly(self, pair):
        epoch = self.world.state.last_epoch
        refusal = ""
        if self.site(pair[0]) != self.site(pair[1]):
            refusal = "SHARE_BELOW_GRADE"
        outcome = self.world.do(c.RecordDirectHop(epoch, *pair), 0)
        self._follow(c.RecordDirectHop(epoch, *pair))
        self.reached[c.RecordDirectHop, not refusal] += 1
        assert outcome.code == refusal
        if not refusal:
            self.hops.setdefault(epoch, set()).add(pair)
        assert not self.do(c.RecordDirectHop(epoch, *pair), refusal, changes=False).changed

    @precondition(lambda self: self.world.state.staged_epoch)
    @rule(some=st.sets(nodes, min_size=1), wrong=st.sampled_from((False, False, False, True)))
    def confirm_and_activate(self, some, wrong):
        epoch = self.world.state.staged_epoch
        for node in sorted(some):
            command = c.ConfirmRoot(epoch, node, b"wrong" if wrong else b"commitment-%d" % epoch)
            if self.do(
                command, "COMMITMENT_MISMATCH" if wrong else "", changes=node not in self.confirmed
            ).changed:
                self.confirmed.add(node)
        enough = len(set(map(self.site, self.confirmed))) >= 2
        self.do(c.ActivateRoot(epoch), "" if enough and not self.is_split(epoch) else "NOT_CONFIRMED")

    @invariant()
    def sites_are_those_of_the_model(self):
        topology = read_topology(self.world.state)
        for one, other in combinations(NODES, 2):
            assert topology.share_site(one, other) == (self.site(one) == self.site(other))

    @invariant()
    def a_root_that_left_its_site_without_qkd_is_replaced(self):
        assert self.world.state.root_needed or not self.is_split(self.world.state.active_epoch)
