"""An exhausted store with the policy `refuse`: requests for a root are refused at once.

No root is created without QKD either. The optics of one link are misaligned so that its KMEs distil no keys, at an
error rate that the nodes still accept. Another user of the link draws the remaining keys. The link is then up and
sound, but has no keys.
"""

import asyncio
import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from itertools import islice
from uuid import uuid4

import pytest
from click.testing import CliRunner

import unhurried
from link_users import link_of, open_beside
from qkms_client.cli.main import main
from qkms_client.errors import StoreExhausted
from qkms_client.sync.watch import KeyWatch
from qkms_client.types import EventType, Grade, Link, LinkState
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from qkms_qkd.errors import LinkError
from qkms_qkd.link import Link as QkdLink

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 20.0
SPOILT = 0.06
"""Additional misalignment: gives a QBER of 9%, at which these KMEs discard every block."""
SETTINGS: dict[str, dict[str, object]] = {
    "node": {
        "qkd": {**unhurried.QKD, "alarms": {"on_qber_rise": "report"}},
        "root": {"policy": "prefer_qkd", "on_exhaustion": "refuse", "retry_ms": 300, "fallback_after_ms": 500},
        "raft": {**unhurried.RAFT, "link_keys": "off"},
    },
    "kme": {"keys": {"max_stored": 40, "max_qber": 0.08}},
}


def spoilt(world: World, kme: str, peer: str) -> None:
    """Waits until whole blocks have been discarded, after which no more keys arrive."""
    [link] = [link for link in world.cluster.kme_admin.links(kme)["links"] if link["peer"] == peer]
    if link["discarded_blocks"] < 2:
        raise NotYet(str(link))


def take_everything(world: World, node: str, peer: str) -> None:
    """Draws until the store is empty, like another user of the link."""

    async def draw() -> None:
        link = open_beside(world, node, peer)
        left = True
        while left:
            left = await took(link, 10) or await took(link, 1)
        await link.close()

    async def took(link: QkdLink, number: int) -> bool:
        try:
            return bool(await link.draw(number, 256))
        except LinkError as error:
            if error.code != "STORE_EXHAUSTED":
                raise
            return False

    asyncio.run(draw())


def empty(world: World, node: str, peer: str) -> Link:
    take_everything(world, node, peer)
    link = link_of(world, node, peer)
    if link.stored_key_count != 0 or "STORE_EXHAUSTED" not in link.error:
        raise NotYet(str(link))
    return link


def usable(world: World, node: str, peer: str) -> Link:
    link = link_of(world, node, peer)
    if link.state is not LinkState.UP or not link.stored_key_count:
        raise NotYet(str(link))
    return link


def refused(world: World, epoch: int, request_id: str) -> str:
    """The error of a request for another epoch.

    Raises NotYet while the leader has not decided, to repeat the request.
    """
    try:
        world.operator.rotate_root(expected_epoch=epoch, request_id=request_id)
    except StoreExhausted as error:
        return str(error)
    raise NotYet("the request is accepted")


def refused_by_hand(world: World, epoch: int, request_id: str) -> None:
    options = ["--expected-epoch", str(epoch), "--request-id", request_id, "--timeout", str(patient(15.0))]
    done = CliRunner().invoke(main, ["root", "rotate", *options, "--profile", str(world.cluster.layout.profile)])
    if done.exit_code == 0:
        raise NotYet(done.output)
    assert "STORE_EXHAUSTED" in done.stderr


def refusals(watch: KeyWatch) -> list[str]:
    """The resources of the first two refusals."""
    refused = (event.name for event in watch if event.type is EventType.ROOT_REFUSED)
    return list(islice(refused, 2))


def reported(world: World, resource: str) -> None:
    records = world.operator.query_audit(AuditChain.MUTATIONS)
    if not any((r.method, r.resource) == ("report_link_alarm", resource) for r in records):
        raise NotYet(resource)


def nothing_waits(world: World) -> None:
    said = {node: status.seeding for node, status in world.observer.statuses().items()}
    if any(said.values()):
        raise NotYet(str(said))


def test_a_root_without_keys_is_refused_at_once_reported_and_audited(
    make_world: Callable[..., AbstractContextManager[World]],
) -> None:
    with make_world(overrides=SETTINGS) as world:
        world.observer.wait_root(1, Grade.QKD_PQC)
        leader = world.observer.wait_leader()
        peer = world.others(leader)[0]
        one, other = (world.cluster.layout.site(node).kme for node in (leader, peer))
        before = world.operator.status().root
        assert before is not None
        watch = world.operator.watch_keys()
        watch.open()
        admin = world.cluster.kme_admin
        admin.set_faults(one, other, extra_misalignment=SPOILT)
        wait_for("nothing to be distilled", lambda: spoilt(world, one, other), WAITS_S)
        wait_for("the store to be empty", lambda: empty(world, leader, peer), WAITS_S)

        asked, by_hand = str(uuid4()), str(uuid4())
        for _ in range(2):
            why = wait_for("a refusal", lambda: refused(world, before.epoch, asked), WAITS_S)
            assert re.search(f"{one}.*STORE_EXHAUSTED", why)
        wait_for("a refusal on the command line", lambda: refused_by_hand(world, before.epoch, by_hand), WAITS_S)
        wait_for("the requests to be abandoned", lambda: nothing_waits(world), WAITS_S)
        root = world.operator.status().root
        assert root is not None
        assert root.epoch == before.epoch, "no new root, neither later nor without QKD"

        told = refusals(watch)
        watch.close()
        world.observer.wait_agreement()  # a node reports the mutations that it has applied itself
        assert told == [f"rootEpochs/{before.epoch}"] * 2, "one event for each request, none for its repetition"
        audited = [
            r.resource for r in world.operator.query_audit(AuditChain.MUTATIONS) if r.method == "refuse_root"
        ]
        # The very first epoch may have been refused as well, while the stores were still filling.
        assert [resource for resource in audited if resource != "rootEpochs/0"] == told
        alarm = f"links/{leader}/{peer}/alarms/store_low"
        wait_for("the alarm to be audited", lambda: reported(world, f"{alarm}/major"), WAITS_S)

        admin.heal(one, other)
        wait_for("keys in store", lambda: usable(world, leader, peer), WAITS_S)
        world.operator.rotate_root(expected_epoch=before.epoch)
        world.observer.wait_root(before.epoch + 1, Grade.QKD_PQC)
        wait_for("its end to be audited", lambda: reported(world, f"{alarm}/cleared"), WAITS_S)
