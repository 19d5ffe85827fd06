"""A node takes the QKD key of every fresh key from its KME, and holds it only while it can deliver that key.

The tests run in virtual time, with a ledger and a scripted KME.
"""

import asyncio
import time
from types import SimpleNamespace as Given

import pytest

from ledgers.ledger_world import request, seeded
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_node.keys.secret import QkdSecret
from qkms_node.ledger import commands as c
from qkms_node.ledger.sessions.records import FreshRecord, ShareRecord
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.service.encryptors import erasure
from qkms_node.service.encryptors.collector import AT_ONCE, LAST_RETRY_S, Collector
from qkms_node.service.ledger.store import LedgerStore
from qkms_qkd.errors import LinkError

KME = "kme-west"
ANSWER_S = 1.0


class Kme:
    """Stands for the links of a node. It raises the `errors` before it delivers any key."""

    def __init__(self):
        self.errors = []
        self.delivered = {}
        self.asked_again_s = []

    async def collect(self, peer, key_id):
        await asyncio.sleep(ANSWER_S)
        if self.errors:
            raise LinkError(KME, self.errors.pop(), "a scripted fault")
        self.delivered[key_id] = QkdSecret(bytes(range(32)))
        return Given(secret=self.delivered[key_id], kme=KME)

    async def delivers_again(self, peer, kme, key_id):
        self.asked_again_s.append(time.monotonic())
        return False


class Node:
    """A running collector. Each QKD key has the id of its fresh key. `tested` lists the KMEs to test."""

    def __init__(self, folder, tested):
        self.world = seeded()
        self.store = LedgerStore(asyncio.get_running_loop())
        self.install_snapshot()
        self.kme = Kme()
        self.roots = Given(sealed=False)
        check = erasure.ErasureCheck(self.kme, folder, tested)
        self.collector = Collector("node-1", self.store, self.kme, self.roots, check)
        self.running = asyncio.create_task(self.collector.run())

    def install_snapshot(self):
        self.store.restore(snapshot(self.world.state))()

    def apply(self, command):
        assert self.world.do(command).changed
        self.store.apply(1, time.time_ns() // 1_000_000, c.encode_command(command))

    def draw(self, key_id):
        new = c.NewSaeKey(key_id, b"wrapped", FreshRecord("node-3", (ShareRecord("node-1", key_id, b"share"),)))
        self.apply(c.DrawSaeKeys(request(), "east", ("west",), 256, 1, (new,), 1_000, 3_600_000))

    def list_held(self):
        return [key_id for key_id, secret in self.kme.delivered.items() if not secret.wiped]


def deliver(key_id):
    return c.CollectSaeKeys(request(), "east", "west", (key_id,))


def run(folder, steps, tested=(KME,)):
    async def main():
        await steps(Node(folder, tested))

    runtime = Runtime(0)
    runtime.run(main)
    assert runtime.first_breach is None


@pytest.mark.parametrize("end", ["it is delivered", "a snapshot lacks it", "the node stops"])
def test_a_qkd_key_is_overwritten_at_once_when_it_is_no_longer_needed(tmp_path, end):
    async def steps(node):
        node.draw("a")
        await asyncio.sleep(2 * ANSWER_S)
        assert node.list_held() == ["a"]
        if end == "it is delivered":
            node.apply(deliver("a"))
        elif end == "a snapshot lacks it":
            node.world = seeded()
            node.install_snapshot()
        else:
            node.running.cancel()
        await asyncio.sleep(0.1)
        assert node.list_held() == []

    run(tmp_path, steps)


@pytest.mark.parametrize("event", ["another node delivers the key", "the node is sealed"])
def test_a_qkd_key_that_arrives_too_late_is_overwritten(tmp_path, event):
    async def steps(node):
        node.draw("a")
        await asyncio.sleep(ANSWER_S / 2)
        if event == "the node is sealed":
            node.roots.sealed = True
        else:
            node.apply(deliver("a"))
        await asyncio.sleep(ANSWER_S)
        assert node.kme.delivered["a"].wiped

    run(tmp_path, steps)


def test_a_sealed_node_takes_only_the_qkd_keys_of_delivered_keys_from_its_kme(tmp_path):
    async def steps(node):
        node.roots.sealed = True
        node.draw("waiting")
        node.draw("delivered")
        node.apply(deliver("delivered"))
        await asyncio.sleep(2 * ANSWER_S)
        assert list(node.kme.delivered) == ["delivered"]
        node.roots.sealed = False
        await asyncio.sleep(LAST_RETRY_S)
        assert node.list_held() == ["waiting"]

    run(tmp_path, steps)


@pytest.mark.parametrize("code", ["KME_UNREACHABLE", "KEY_NOT_FOUND"])
def test_a_qkd_key_does_not_stay_at_a_kme_that_has_recovered(tmp_path, code):
    async def steps(node):
        node.kme.errors = [code] * 3
        await asyncio.sleep(1)
        node.draw("a")
        await asyncio.sleep(LAST_RETRY_S)
        assert node.list_held() == ["a"]

    run(tmp_path, steps)


def test_many_keys_cause_one_test_of_erasure_after_the_kme_had_time_to_erase(tmp_path):
    async def steps(node):
        start_s = time.monotonic()
        for key_id in "abc":
            node.draw(key_id)
        await asyncio.sleep(2 * erasure.DELAY_S)
        [asked_s] = node.kme.asked_again_s
        assert asked_s - start_s >= erasure.DELAY_S

    run(tmp_path, steps)


def test_a_node_that_has_opted_out_never_asks_for_a_key_again(tmp_path):
    async def steps(node):
        node.draw("a")
        await asyncio.sleep(2 * erasure.DELAY_S)
        assert (node.list_held(), node.kme.asked_again_s) == (["a"], [])

    run(tmp_path, steps, tested=())


def test_a_failed_test_of_erasure_is_not_reported_for_a_kme_that_has_been_removed(tmp_path):
    (tmp_path / erasure.FILE_NAME).write_text(f"kme-old\n{KME}\n")
    [finding] = erasure.ErasureCheck(Kme(), tmp_path, [KME]).list_findings()
    assert KME in finding


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_key_for_which_an_encryptor_waits_passes_the_backlog(tmp_path, is_queued):
    async def steps(node):
        for number in range(6 * AT_ONCE):
            node.draw(str(number))
        await asyncio.sleep(0.1)
        node.draw("a")
        if is_queued:
            await asyncio.sleep(0.1)
        waits = (node.collector.wait_for_key(Given(key_id="a"), 1.5 * ANSWER_S) for _ in range(2))
        assert all(isinstance(each, QkdSecret) for each in await asyncio.gather(*waits))
        assert len(node.list_held()) == AT_ONCE + 1
        await asyncio.sleep(5 * ANSWER_S)
        assert len(node.list_held()) == 6 * AT_ONCE + 1

    run(tmp_path, steps)
