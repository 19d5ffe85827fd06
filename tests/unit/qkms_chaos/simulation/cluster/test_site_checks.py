"""The invariants about sites hold for the product, and each notices a product that is broken on purpose."""

import asyncio

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.sites import Sites
from qkms_node.keys.hierarchy import root_envelope
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.commands import ReplaceEnvelope
from qkms_node.ledger.roots import path
from qkms_node.ledger.roots.records import LinkEnds
from qkms_node.ledger.sites import topology
from qkms_node.service.qkd.link_policy import LinkPolicy
from qkms_node.service.root_epochs.redistribution import Redistribution
from qkms_node.service.root_epochs.routes import Routes
from qkms_node.service.sites.notes import Notes
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

ONE_LINK = Sites.parse("a:1,2 b:3", "a-b")


def run(sites=ONE_LINK, steer=None, **settings):
    """Returns the rare states of a run that creates a key. Fails on a breach."""
    runtimes = []

    @simulated(sites=sites, **settings)
    async def case(sim):
        runtimes.append(sim.runtime)
        await sim.operator.create_key("orders")
        if steer:
            await steer(sim)
        await asyncio.sleep(2)

    case()
    return runtimes[0].reached


@pytest.mark.parametrize(
    ("sites", "policy", "opens"),
    [
        (ONE_LINK, "require_qkd", False),
        (ONE_LINK, "pqc_only", True),
        (Sites.parse("a:1,2,3"), "pqc_only", False),
        (Sites.parse("a:1,2,3!"), "pqc_only", True),
    ],
)
def test_the_eavesdropper_opens_pqc_keys_whose_root_leaves_a_site_or_passes_a_witness(sites, policy, opens):
    assert ("an eavesdropper opens a key of grade PQC" in run(sites, policy=policy)) is opens


def propose_direct_envelopes(monkeypatch):
    send = Redistribution._send_directly

    async def send_and_propose(self, root, node):
        await send(self, root, node)
        made = self.make_envelope(self._roots.root(root), root.epoch, node, None, has_sites=True)
        await self._proposer.submit(ReplaceEnvelope(root.epoch, made))

    monkeypatch.setattr(Redistribution, "_send_directly", send_and_propose)


def broadcast_notes(monkeypatch):
    send = Notes.send
    monkeypatch.setattr(
        Notes, "send", lambda notes, _, note: [send(notes, peer, note) for peer in ONE_LINK.site_of]
    )


def ignore_qkd_keys(monkeypatch):
    derive = root_envelope._envelope_key
    monkeypatch.setattr(root_envelope, "_envelope_key", lambda secrets, _, *rest: derive(secrets, None, *rest))


def swap_kmes(monkeypatch):
    make = Redistribution.make_envelope
    monkeypatch.setattr(
        Redistribution,
        "make_envelope",
        lambda *args, **named: replace(make(*args, **named), ends=LinkEnds("x", "y")),
    )


def omit_direct_hops(monkeypatch):
    monkeypatch.setattr(path, "add_direct_hop", lambda root, *_: root)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (propose_direct_envelopes, "qkd-between-sites"),
        (broadcast_notes, "qkd-between-sites"),
        (ignore_qkd_keys, "qkd-between-sites"),
        (swap_kmes, "true-path.*its key came from"),
        (omit_direct_hops, "true-path.*lacks the direct hop"),
    ],
)
def test_an_invariant_notices_a_root_that_travels_wrongly(monkeypatch, damage, expected):
    damage(monkeypatch)

    async def steer(sim):
        await sim.operator.transfer_leadership("node-1")
        assert await sim.wait_until(lambda: sim.leader is sim.hosts["node-1"])
        await sim.operator.rotate_root()
        await wait_for_root(sim, 2)

    with pytest.raises(pytest.fail.Exception, match=expected):
        run(steer=steer)


def test_the_eavesdropper_knows_keys_that_crossed_no_link(monkeypatch):
    monkeypatch.setattr(topology, "_find_site", lambda *_: "")
    monkeypatch.setattr(LinkPolicy, "check_quantum", lambda *_: None)
    monkeypatch.setattr(path, "add_envelopes", lambda root, *_: root)

    async def steer(sim):
        await sim.operator.transfer_leadership("node-1")
        assert await sim.wait_until(lambda: sim.leader is sim.hosts["node-1"])
        await sim.operator.rotate_root()
        await wait_for_root(sim, 2)

    with pytest.raises(pytest.fail.Exception, match="qkd-between-sites"):
        run(Sites.parse("a:1,2 b:3", "a-b", declared="none", relaying=True), steer)


def test_a_root_that_is_active_in_one_site_is_noticed(monkeypatch):
    async def steer(sim):
        await sim.operator.transfer_leadership("node-1")
        assert await sim.wait_until(lambda: sim.leader is sim.hosts["node-1"])
        monkeypatch.setattr(path, "explain_too_few_sites", lambda *_: "")
        monkeypatch.setattr(Routes, "find_left_behind", lambda *_: {})
        async with sim.qkd.hold(("silent", "node-3"), "b"):
            await sim.operator.rotate_root()
            await asyncio.sleep(5)

    with pytest.raises(pytest.fail.Exception, match="held-in-two-sites"):
        run(steer=steer)


def test_a_root_at_a_witness_is_noticed():
    async def steer(sim):
        sim.hosts["node-3"].process.post(lambda: RootSecret(bytes(32)), 0)

    with pytest.raises(pytest.fail.Exception, match="witness-holds-nothing"):
        run(Sites.parse("a:1 b:2 w:3!", "a-b"), steer)
