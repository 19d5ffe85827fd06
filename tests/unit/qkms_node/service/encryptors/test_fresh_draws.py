"""Each fresh key has a secret of its own, and only nodes that will collect their QKD keys get a share of it."""

import asyncio
from types import SimpleNamespace as Given

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import seeded
from qkms_node.errors import QkmsError
from qkms_node.keys.secret import QkdSecret
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import RELEASE_0_5
from qkms_node.ledger.sites.records import DeclarationRecord, RootPolicy
from qkms_node.ledger.sites.topology import Topology
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.service.encryptors.fresh_keys import MAX_SHARES, FreshKeys
from qkms_node.service.encryptors.placement import Placement
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.sites.notes import LinkCondition, Report

READY = Report(epochs=(1,), links={"east-1": LinkCondition(responds=True)}, serves_encryptors=True)


class Links:
    """Offers the key_IDs in `offered` first, and skips those that the caller knows as used."""

    def __init__(self, offered=()):
        self.key_ids = iter([*offered, *map(str, range(100))])
        self.drawn = []

    async def draw_spare(self, peer, number, used, peers):
        unused = (key_id for key_id in self.key_ids if not used(key_id))
        keys = [Given(key_id=next(unused), secret=QkdSecret(bytes(range(32)))) for _ in range(number)]
        self.drawn += keys
        return keys


async def draw(links, reports, key_ids=("a",)):
    """Draws at east-1 for the nodes in the west that have sent these reports. The root has used QKD key q1."""
    world = seeded()
    world.do(c.RaiseVersion(RELEASE_0_5))
    store = LedgerStore(asyncio.get_running_loop())
    store.restore(snapshot(world.state))()
    site_of = {"east-1": "east"} | dict.fromkeys(reports, "west")
    topology = Topology(site_of, tuple(site_of), DeclarationRecord(), {})
    fresh = FreshKeys(
        "east-1",
        Placement({}, {}),
        Given(topology=lambda _: topology),
        store,
        links,
        Given(of=reports.get, may_hang=lambda _: False),
        None,
        lambda _: RootPolicy.REQUIRE_QKD,
    )
    return await fresh.draw("west", key_ids)


async def test_the_keys_of_one_request_share_no_secret_and_the_drawer_overwrites_its_qkd_keys():
    links = Links()
    first, second = await draw(links, {"west-1": READY}, ["a", "b"])
    assert first.secret != second.secret, "the QKD key of a waiting key would open the delivered one"
    assert [key.secret.wiped for key in links.drawn] == [True, True]


async def test_a_qkd_key_that_has_protected_a_root_protects_no_fresh_key():
    [drawn] = await draw(Links(["q1", "new"]), {"west-1": READY})
    assert [share.qkd_key_id for share in drawn.record.shares] == ["new"]


@pytest.mark.parametrize(
    "change",
    [
        {"serves_encryptors": False},
        {"sealed": True},
        {"epochs": ()},
        {"links": {}},
        {"links": {"east-1": LinkCondition(responds=False)}},
        {"links": {"east-1": LinkCondition(responds=True, refuses=True)}},
    ],
    ids=["no northbound", "sealed", "no root", "no link", "silent KME", "alarm"],
)
async def test_a_node_that_could_not_use_its_qkd_key_gets_no_share(change):
    [drawn] = await draw(Links(), {"west-1": replace(READY, **change), "west-2": READY})
    assert [share.node_id for share in drawn.record.shares] == ["west-2"]


async def test_a_large_site_gets_no_more_shares_than_fit_into_a_log_entry():
    [drawn] = await draw(Links(), {f"west-{number}": READY for number in range(MAX_SHARES + 1)})
    assert len(drawn.record.shares) == MAX_SHARES


def test_an_encryptor_that_two_sites_list_is_refused():
    placement = Placement({"east": ("enc-*",), "west": ("enc-west/*",)}, {})
    assert placement.find_site("enc-east/a") == "east"
    with pytest.raises(QkmsError, match="in east and west"):
        placement.find_site("enc-west/a")
