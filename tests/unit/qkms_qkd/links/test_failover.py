"""A site with two real KMEs: the preferred one serves, the other one takes over, and both ends agree."""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from aiohttp import web

from kmes.allow_all import AllowAll
from kmes.certificates import TestAuthority
from kmes.kme_network import KmeNetwork
from kmes.scripted_kme import IDS, ScriptedKme, container, link_to, scripted_kme
from qkms_dev.cluster.ports import free_ports
from qkms_qkd.errors import LinkError
from qkms_qkd.keyfiles.client import KeyFileLink
from qkms_qkd.link import LinkStatus
from qkms_qkd.links.failover import FailoverLink, KmeLink

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
HERE = "kme-1"
THERE = "kme-2"
RETRY_S = 0.3
STATUS = {"key_size": 256, "stored_key_count": 9}


class Rules(AllowAll):
    """Refuses the KMEs named in `refused`, and records the last status of each."""

    def __init__(self) -> None:
        self.refused: set[str] = set()
        self.seen: list[tuple[str, str]] = []

    def record_status(self, kme_id: str, seen: LinkStatus | LinkError) -> None:
        self.seen.append((kme_id, seen.code if isinstance(seen, LinkError) else ""))

    def check_draw(self, kme_id: str, status: LinkStatus) -> LinkError | None:
        return LinkError(kme_id, "QBER_TOO_HIGH", "is not trusted") if kme_id in self.refused else None


class Sites:
    """Two sites connected by the KME pairs `a` and `b`; `master` prefers a, `slave` prefers b."""

    def __init__(self, folder: Path) -> None:
        self.pairs = {name: KmeNetwork(folder / name, 2) for name in ("a", "b")}
        self.rules = Rules()

    def start(self) -> None:
        """Restarts everything, without faults and with enough keys."""
        self.rules = Rules()
        for pair in self.pairs.values():
            for name in pair.names:
                if not pair.runs(name):
                    pair.start(name)
            pair.set_faults(HERE, THERE, cut=False)
            pair.wait_stored(HERE, THERE, 20)

    def stop(self) -> None:
        for pair in self.pairs.values():
            pair.stop_all()

    def ends(self) -> tuple[FailoverLink, FailoverLink]:
        parts = {
            (name, kme): pair.link(kme, HERE if kme == THERE else THERE)
            for name, pair in self.pairs.items()
            for kme in (HERE, THERE)
        }
        # The order of the list does not matter, only the priority.
        master = [KmeLink("b", 20, parts["b", HERE]), KmeLink("a", 10, parts["a", HERE])]
        slave = [KmeLink("a", 20, parts["a", THERE]), KmeLink("b", 10, parts["b", THERE])]
        return FailoverLink(master, self.rules, RETRY_S), FailoverLink(slave, AllowAll(), RETRY_S)


@pytest.fixture(scope="module")
def both_sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sites]:
    sites = Sites(tmp_path_factory.mktemp("sites"))
    yield sites
    sites.stop()


@pytest.fixture
def sites(both_sites: Sites) -> Sites:
    both_sites.start()
    return both_sites


@pytest.fixture
async def ends(sites: Sites) -> AsyncIterator[tuple[FailoverLink, FailoverLink]]:
    master, slave = sites.ends()
    yield master, slave
    await master.close()
    await slave.close()


Ends = tuple[FailoverLink, FailoverLink]


async def served_by(ends: Ends) -> str:
    """The KME that delivers the next key, after the other end has found the same key."""
    master, slave = ends
    [drawn] = await master.draw()
    [collected] = await slave.collect([drawn.key_id])
    assert collected.key == drawn.key
    assert collected.kme == drawn.kme
    return drawn.kme


async def test_the_other_kme_takes_over_while_the_preferred_one_is_down(sites: Sites, ends: Ends) -> None:
    master, slave = ends
    served: list[str] = []
    ids: set[str] = set()

    async def draw_on() -> None:
        while served.count("b") < 20:
            [drawn] = await master.draw()
            [collected] = await slave.collect([drawn.key_id])
            assert collected.key == drawn.key
            assert drawn.key_id not in ids
            ids.add(drawn.key_id)
            served.append(drawn.kme)

    drawing = asyncio.create_task(draw_on())
    while len(served) < 10 and not drawing.done():
        await asyncio.wait([drawing], timeout=0.01)
    await asyncio.to_thread(sites.pairs["a"].stop, HERE, signal.SIGKILL)
    await drawing
    assert served == ["a"] * served.count("a") + ["b"] * 20, "the KME changes once, and no key is missing"
    await asyncio.sleep(RETRY_S)
    status = await master.status()
    assert [(c.kme_id, c.serves, bool(c.problem)) for c in status.kmes] == [("a", False, True), ("b", True, False)]
    assert "KME_UNREACHABLE" in status.kmes[0].problem
    await asyncio.to_thread(sites.pairs["a"].start, HERE)
    await asyncio.sleep(RETRY_S)
    assert (await master.status()).kmes[0].serves
    assert await served_by(ends) == "a"


async def test_a_key_is_collected_from_the_kme_that_has_it_without_cost_at_the_other(
    sites: Sites, ends: Ends
) -> None:
    master, slave = ends
    [by_a] = await master.draw()
    sites.rules.refused = {"a"}
    [by_b] = await master.draw()
    assert (by_a.kme, by_b.kme) == ("a", "b")
    found = await slave.collect([by_b.key_id, by_a.key_id])
    assert [(key.key, key.kme) for key in found] == [(by_b.key, "b"), (by_a.key, "a")]
    with pytest.raises(LinkError) as caught:
        await slave.collect([by_a.key_id])
    assert caught.value.code == "KEY_NOT_FOUND"
    # A key that was not found does not change which KME serves.
    assert await served_by(ends) == "b"


async def test_a_key_of_an_unreachable_kme_is_not_reported_as_missing(sites: Sites, ends: Ends) -> None:
    master, slave = ends
    [drawn] = await master.draw()
    await asyncio.to_thread(sites.pairs["a"].stop, THERE, signal.SIGKILL)
    with pytest.raises(LinkError) as caught:
        await slave.collect([drawn.key_id])
    assert caught.value.code == "KME_UNREACHABLE", "the KME that is down may have the key"
    await asyncio.to_thread(sites.pairs["a"].start, THERE)
    # It is still skipped after its failure, but asked, because only it can have the key.
    assert (await slave.collect([drawn.key_id]))[0].key == drawn.key


async def test_exhausted_and_refused_kmes_are_skipped(sites: Sites, ends: Ends) -> None:
    master, _ = ends
    pair = sites.pairs["a"]
    pair.cut(HERE, THERE)
    sites.rules.refused = {"b"}
    while pair.stored(HERE, THERE) > 2:
        await master.draw(min(50, pair.stored(HERE, THERE) - 2))
    assert await served_by(ends) == "a", "its link is down, but two keys are left"
    sites.rules.refused = set()
    assert {key.kme for key in await master.draw(3)} == {"b"}, "all three keys come from one KME"
    assert await served_by(ends) == "b", "a link that is up saves the stock of the other"
    sites.rules.refused = {"a"}
    status = await master.status()
    assert [c.serves for c in status.kmes] == [False, True]
    assert "is not trusted" in status.kmes[0].problem
    assert await served_by(ends) == "b"
    sites.rules.refused = {"a", "b"}
    with pytest.raises(LinkError, match="QBER_TOO_HIGH"):
        await master.draw()
    status = await master.status()
    assert not any(c.serves for c in status.kmes)
    assert status.stored_key_count == pair.stored(HERE, THERE), (
        "none serves, so this is the preferred one's status"
    )


async def test_an_unreachable_kme_outweighs_refusals_in_the_joint_error(
    authority: TestAuthority, kme: ScriptedKme, tmp_path: Path
) -> None:
    kme.answers({"message": "no such SAE"}, 400)
    [port] = free_ports(1)
    files = KeyFileLink(source="files", folder=tmp_path, local_sae="node-2", peer_sae="node-1")
    parts = [
        KmeLink("files", 1, files),
        KmeLink("refuses", 2, kme.link),
        KmeLink("away", 3, link_to(authority, port)),
    ]
    link = FailoverLink(parts, AllowAll(), RETRY_S)
    with pytest.raises(LinkError, match=r"files.*refuses.*away.*no such SAE") as caught:
        await link.collect([IDS[0]])
    assert caught.value.code == "KME_UNREACHABLE", "a retry may find the key"
    await link.close()


async def test_when_none_answers_the_error_names_each(sites: Sites, ends: Ends) -> None:
    master, _ = ends
    sites.stop()
    for failing in (master.status(), master.draw()):
        with pytest.raises(LinkError) as caught:
            await failing
        assert caught.value.code == "KME_UNREACHABLE"
        assert caught.value.kme == "a, b"
    assert dict(sites.rules.seen) == {"a": "KME_UNREACHABLE", "b": "KME_UNREACHABLE"}, "the last status of each"


async def test_a_hanging_kme_is_skipped_for_a_while(authority: TestAuthority, kme: ScriptedKme) -> None:
    async def never(_: web.Request) -> web.StreamResponse:
        await asyncio.Event().wait()
        raise AssertionError

    kme.respond = never
    now_s = 0.0
    rules = Rules()

    def failed() -> int:
        return rules.seen.count(("hangs", "KME_UNREACHABLE"))

    async with scripted_kme(authority) as sound:
        sound.answers(STATUS | container(1))
        parts = [
            KmeLink("hangs", 1, link_to(authority, kme.port, timeout_s=0.2)),
            KmeLink("sound", 2, link_to(authority, sound.port)),
        ]
        link = FailoverLink(parts, rules, 10.0, lambda: now_s)
        for _ in range(3):
            assert [key.kme for key in await link.draw()] == ["sound"]
            assert (await link.status()).kmes[1].serves
            assert [key.kme for key in await link.collect([IDS[1]])] == ["sound"]
        assert failed() == 1
        now_s = 10.0
        await link.status()
        await link.draw()
        assert failed() == 2
        now_s = 20.0
        await link.draw()
        assert failed() == 3, "a draw retries the KME too"
        await link.close()
