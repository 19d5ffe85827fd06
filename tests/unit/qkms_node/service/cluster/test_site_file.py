"""What a node knows about its links before it has the current ledger."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from one_node import local_node
from qkms.pki.development import DevelopmentPki, Identity
from qkms_node.config.sections import Member, SiteLink
from qkms_node.ledger.sites.records import AttachmentRecord, DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.sites.topology import DECLARATION, read_topology
from qkms_node.ledger.state import State
from qkms_node.service.cluster.members import Members
from qkms_node.service.cluster.rejoining import Rejoining
from qkms_node.service.cluster.site_file import load_sites, site_file
from qkms_node.service.qkd import exemptions
from qkms_node.service.qkd.exemptions import find_exempt_peers, follow_exemptions

SITES = {"a": ("node-1",), "b": ("node-2",), "c": ("node-3",)}


def member(number, site=None):
    return Member(f"node-{number}", f"127.0.0.1:910{number}", f"127.0.0.1:920{number}", f"sae-{number}", site)


@pytest.fixture
def config(tmp_path):
    """node-1 at the end of a chain a - b - c."""
    made = local_node.config(tmp_path, DevelopmentPki(tmp_path / "pki").issue(Identity("node", "node-1")), ())
    links = SiteLink(("a", "b"), ("ka", "kb")), SiteLink(("b", "c"), ("kb", "kc"))
    cluster = replace(made.cluster, members=(member(1, "a"), member(2, "b"), member(3, "c")), links=links)
    return replace(made, cluster=cluster, raft=replace(made.raft, link_keys="require_qkd"))


def ledger(config, revision, linked, **declared):
    """A state in which site a has a link to the site `linked` alone."""
    state = State()
    state.revision = revision
    for record in Members(config).initial:
        state.members[record.node_id] = record
    link = LinkRecord(("a", linked), ("ka", f"k{linked}"))
    state.declarations[DECLARATION] = DeclarationRecord(SITES, (link,), **declared)
    return state


def restart(config):
    return Members(config, (), load_sites(config))


async def remember(config, members, state, current=True):
    store = SimpleNamespace(view=lambda: nullcontext(state))
    freshness = SimpleNamespace(bound_s=1, within=lambda _: current)
    replica = SimpleNamespace(status=lambda: SimpleNamespace(may_vote=True), forbid_bootstrap=lambda: None)
    return await Rejoining(config, members, store, freshness, replica)._step()


async def test_the_configuration_decides_first_and_then_the_newest_ledger_that_the_node_has_seen(config):
    assert restart(config).find_unlinked(State()) == {"node-3"}
    await remember(config, restart(config), ledger(config, 20, "c"))
    await remember(config, restart(config), ledger(config, 5, "b"), current=False)
    rebuilt = restart(config)
    assert rebuilt.find_unlinked(State()) == rebuilt.find_unlinked(ledger(config, 19, "b")) == {"node-2"}
    assert rebuilt.find_unlinked(ledger(config, 21, "b")) == {"node-3"}


async def test_a_current_ledger_replaces_the_sites_of_an_earlier_cluster(config):
    await remember(config, restart(config), ledger(config, 20, "c"))
    members = restart(config)
    state = ledger(config, 5, "b")
    await remember(config, members, state)
    assert members.find_unlinked(state) == restart(config).find_unlinked(State()) == {"node-3"}


def test_a_member_of_unknown_site_is_not_exempt(config):
    assert Members(config, (member(4),)).find_unlinked(State()) == {"node-3"}


def test_a_joiner_keeps_its_configuration_until_its_ledger_has_it(config):
    before = ledger(config, 5, "c")
    del before.members["node-1"], before.members["node-2"]
    joiner = Members(replace(config, cluster=replace(config.cluster, joining=True)))
    assert (joiner.find_unlinked(before), set(joiner.peers(before))) == ({"node-3"}, {"node-2", "node-3"})


@pytest.mark.parametrize(("link_keys", "exempt"), [("require_qkd", 1), ("prefer_qkd", 2)])
def test_a_root_policy_of_pqc_only_stops_only_preferred_keys(config, link_keys, exempt):
    config = replace(config, raft=replace(config.raft, link_keys=link_keys))
    state = ledger(config, 5, "b", root_policy=RootPolicy.PQC_ONLY)
    assert len(find_exempt_peers(config, Members(config), state)) == exempt


async def test_the_engine_does_not_get_the_topologies_that_a_node_passes_while_it_catches_up(config, monkeypatch):
    monkeypatch.setattr(exemptions, "PERIOD_S", 0)
    node = SimpleNamespace(state=State(), staleness_s=None)
    told = []
    replica = SimpleNamespace(status=lambda: node, exempt_from_link_keys=told.append)
    store = SimpleNamespace(view=lambda: nullcontext(node.state))
    task = asyncio.create_task(follow_exemptions(config, Members(config), store, replica))
    for staleness_s, exempt in ((None, "node-3"), (0.1, "node-2")):
        node.staleness_s = staleness_s
        for _ in range(5):
            await asyncio.sleep(0)
            node.state = ledger(config, 5, "c")
        assert told[-1] == {exempt}
    task.cancel()


@pytest.mark.parametrize("content", [b"", b"{}", b'{"revision": "x"}', b"\xff", b"[" * 10_000])
async def test_a_damaged_file_is_ignored_and_replaced(config, content):
    site_file(config).write_bytes(content)
    assert restart(config).find_unlinked(State()) == {"node-3"}
    await remember(config, restart(config), ledger(config, 20, "c"))
    assert restart(config).find_unlinked(State()) == {"node-2"}


async def test_the_file_never_changes_the_topology_that_roots_follow(config):
    await remember(config, restart(config), ledger(config, 20, "c"))
    restored = ledger(config, 5, "b")
    assert restart(config).topology(restored) == read_topology(restored)


async def test_an_edited_configuration_replaces_the_file(config):
    await remember(config, restart(config), ledger(config, 20, "c"))
    edited = replace(config, cluster=replace(config.cluster, links=config.cluster.links[:1]))
    assert restart(edited).find_unlinked(State()) == {"node-3"}


@pytest.mark.parametrize(("link_keys", "exempt"), [("require_qkd", False), ("prefer_qkd", True)])
@pytest.mark.parametrize("node", ["node-1", "node-2"])
def test_a_node_that_lacks_the_kme_of_a_link_does_not_waive_required_keys(config, node, link_keys, exempt):
    config = replace(config, raft=replace(config.raft, link_keys=link_keys))
    state = ledger(config, 5, "b")
    state.attachments[node] = AttachmentRecord(node, RootPolicy.PREFER_QKD, ("misspelt",))
    assert ("node-2" in find_exempt_peers(config, Members(config), state)) is exempt
