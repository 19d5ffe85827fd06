"""A node whose ledger lags gives no final refusal, and releases no secret beyond the staleness bound."""

import asyncio
import threading
from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import pytest

from basics.grpc_errors import reason
from ledgers.ledger_world import request
from one_node.enrolling_node import cluster as cluster
from one_node.local_node import ALICE, BOB, create_key, local_node
from one_node.outdated_ledger import isolate, lag
from one_node.root_waits import recoverable
from qkms.crypto.wrapping import Method, WrappingPrivateKey
from qkms.v1 import common_pb2, crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc, session_pb2, session_pb2_grpc
from qkms_client import AsyncClient, at_least, errors
from qkms_client.transport.identity import renewal
from qkms_dev.cluster.waits import patient
from qkms_node.api.convert.header import Headers
from qkms_node.config.sections import Rule
from qkms_node.ledger import commands
from qkms_node.service.keys import lifecycle
from qkms_node.service.keys.watch import token
from qkms_node.service.ledger.freshness import Freshness

pytestmark = [pytest.mark.node, pytest.mark.slow]

ENCRYPT = crypto_pb2.EncryptRequest(name="keys/cards", plaintext=b"x")
WEAK = [
    common_pb2.Consistency(level=common_pb2.STALE_OK),
    common_pb2.Consistency(level=common_pb2.AT_LEAST, revision=1),
    common_pb2.Consistency(level=common_pb2.BOUNDED, max_staleness=timedelta(hours=1)),
]


@pytest.fixture
async def node(tmp_path):
    async with local_node(tmp_path, (Rule(principals=("*/alice",), actions=("*",), keys=("*",)),)) as started:
        async with started.channel() as channel:
            await create_key(channel, "cards", exportable=True)
        yield started


@pytest.mark.parametrize("listener", ["channel", "crypto_channel"])
async def test_refusal_is_decided_again_after_catching_up(node, monkeypatch, listener):
    async with AsyncClient(node.profile()) as kms:
        await kms.disable_key("cards")
    async with getattr(node, listener)(ALICE) as channel:
        stub = crypto_pb2_grpc.CryptoServiceStub(channel)
        assert await reason(stub.Encrypt(ENCRYPT)) == "KEY_DISABLED"
        lag(node, monkeypatch, commands.EnableKey(request(), "cards"))
        assert (await stub.Encrypt(ENCRYPT)).ciphertext


@pytest.mark.parametrize(("age", "expected"), [(0, "PERMISSION_DENIED"), (31, "TOO_STALE")])
async def test_denial_is_final_only_within_the_bound(node, age, expected):
    isolate(node, age)
    async with node.channel(BOB) as channel:
        keys = key_pb2_grpc.KeyServiceStub(channel)
        assert await reason(crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt(ENCRYPT)) == expected
        assert (
            await reason(keys.DisableKey(key_pb2.DisableKeyRequest(request_id=str(uuid4()), name="keys/cards")))
            == expected
        )
        assert await reason(keys.WatchKeys(key_pb2.WatchKeysRequest(resume_token=token(1))).read()) == expected


@pytest.mark.parametrize("level", [common_pb2.STALE_OK, common_pb2.LINEARIZABLE], ids=["at once", "after a wait"])
async def test_a_response_does_not_name_a_revision_that_was_applied_while_it_was_computed(
    node, monkeypatch, level
):
    disable = commands.encode_command(commands.DisableKey(request(), "cards"))
    consensus = threading.Thread(target=asyncio.run, args=(node.replica.propose(disable, 1),))
    make = Headers.make

    def make_late(*arguments):
        consensus.start()
        consensus.join(0.2)
        return make(*arguments)

    async with node.channel() as channel:
        stub = crypto_pb2_grpc.CryptoServiceStub(channel)
        before = (await stub.Encrypt(ENCRYPT)).header.revision
        monkeypatch.setattr(Headers, "make", make_late)
        encrypt = crypto_pb2.EncryptRequest(name="keys/cards", consistency=common_pb2.Consistency(level=level))
        assert (await stub.Encrypt(encrypt)).header.revision == before
        consensus.join()
        assert await reason(stub.Encrypt(ENCRYPT)) == "KEY_DISABLED"


@pytest.mark.parametrize("level", [common_pb2.STALE_OK, common_pb2.LINEARIZABLE], ids=["at once", "after a wait"])
async def test_a_read_of_a_record_names_the_revision_of_that_record(node, monkeypatch, level):
    disable = commands.encode_command(commands.DisableKey(request(), "cards"))
    consensus = threading.Thread(target=asyncio.run, args=(node.replica.propose(disable, 1),))
    make = Headers.make

    def make_late(*arguments):
        consensus.start()
        consensus.join(0.2)
        return make(*arguments)

    async with node.channel() as channel:
        stub = key_pb2_grpc.KeyServiceStub(channel)
        get = key_pb2.GetKeyRequest(name="keys/cards", consistency=common_pb2.Consistency(level=level))
        before = await stub.GetKey(get)
        with monkeypatch.context() as patched:
            patched.setattr(Headers, "make", make_late)
            during = await stub.GetKey(get)
        consensus.join()
        assert (during.header.revision, during.key) == (before.header.revision, before.key)
        assert (await stub.GetKey(get)).key != before.key


async def test_a_page_that_takes_several_scans_names_the_revision_of_the_first(node, monkeypatch):
    disable = commands.encode_command(commands.DisableKey(request(), "cards"))
    scan = lifecycle.scan

    def scan_and_disable(*arguments):
        found = scan(*arguments)
        if found.keys:
            changes.append(asyncio.create_task(node.replica.propose(disable, 1)))
        return found

    async with node.channel() as channel:
        stub = key_pb2_grpc.KeyServiceStub(channel)
        before = await stub.ListKeys(key_pb2.ListKeysRequest())
        changes = []
        monkeypatch.setattr("qkms_node.service.keys.listing.MAX_SCANNED", 1)
        monkeypatch.setattr(lifecycle, "scan", scan_and_disable)
        during = await stub.ListKeys(key_pb2.ListKeysRequest())
        await asyncio.gather(*changes)
        assert (during.header.revision, during.keys) == (before.header.revision, before.keys)


async def test_sdk_retries_a_refusal_from_before_its_own_write(node):
    async with AsyncClient(node.profile()) as kms:
        await kms.disable_key("cards")
        isolate(node, 0)
        with pytest.raises(errors.KeyDisabled):
            await kms.encrypt("cards", b"x")
    async with AsyncClient(node.profile(), revision=kms.revision + 100) as ahead:
        await ahead.status()
        with pytest.raises(errors.RevisionNotReached, match="KEY_DISABLED"):
            await ahead.encrypt("cards", b"x", timeout=2)


@pytest.mark.parametrize("consistency", WEAK, ids=["STALE_OK", "AT_LEAST", "BOUNDED"])
async def test_export_obeys_the_bound(node, consistency):
    method = next(each for each in Method if "RSA" not in each.name)
    export = key_pb2.ExportVersionRequest(
        name="keys/cards/versions/1",
        method=int(method),
        public_key=WrappingPrivateKey.generate(method).public,
        consistency=consistency,
    )
    async with node.channel() as channel:
        stub = key_pb2_grpc.KeyServiceStub(channel)
        isolate(node, 0)
        assert (await stub.ExportVersion(export)).wrapped_material
        isolate(node, 31)
        assert await reason(stub.ExportVersion(export)) == "TOO_STALE"


async def test_session_psk_obeys_the_bound(tmp_path):
    async with (
        local_node(tmp_path) as node,
        AsyncClient(node.profile()) as alice,
        AsyncClient(node.profile(BOB)) as bob,
    ):
        await alice.create_key("cards")
        session = str(uuid4())
        await asyncio.gather(
            alice.open_session(bob.principal, session=session),
            bob.join_session(session, initiator=alice.principal),
        )
        async with node.channel() as channel:
            stub = session_pb2_grpc.SessionServiceStub(channel)
            for consistency in WEAK:
                join = session_pb2.JoinSessionRequest(name=f"sessions/{session}", consistency=consistency)
                isolate(node, 0)
                assert (await stub.JoinSession(join)).psk
                isolate(node, 31)
                assert await reason(stub.JoinSession(join)) == "TOO_STALE"


async def test_certificate_renewal_obeys_the_bound(cluster):
    profile = cluster.node.profile()
    isolate(cluster.node, 0)
    assert await asyncio.to_thread(renewal.renew, profile)
    isolate(cluster.node, 31)
    with pytest.raises(errors.Unavailable, match="too old"):
        await asyncio.to_thread(renewal.renew, profile)


async def test_node_that_never_caught_up_denies_nothing(node, monkeypatch):
    node.replica.cut()
    unknown = replace(node.replica.status(), staleness_s=None)
    monkeypatch.setattr(node.replica, "status", lambda: unknown)
    async with node.channel(BOB) as channel:
        assert await reason(crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt(ENCRYPT)) == "TOO_STALE"


async def test_header_names_level_revision_and_age(node):
    async with node.channel() as channel:
        stub = key_pb2_grpc.KeyServiceStub(channel)
        isolate(node, 60)
        for wanted in WEAK:
            header = (await stub.GetKey(key_pb2.GetKeyRequest(name="keys/cards", consistency=wanted))).header
            assert (header.consistency, header.revision) == (wanted.level, node.node.base.store.revision)
            assert header.staleness.ToSeconds() >= 60


async def test_at_least_waits_for_its_revision(node, monkeypatch):
    waiting = asyncio.Event()
    reach = Freshness._reach
    revision = node.node.base.store.revision + 5
    monkeypatch.setattr(Freshness, "_reach", lambda *arguments: waiting.set() or reach(*arguments))
    async with AsyncClient(node.profile()) as kms:
        read = asyncio.create_task(kms.get_key("cards", consistency=at_least(revision)))
        await asyncio.wait_for(waiting.wait(), patient(5))
        for change in (kms.disable_key, kms.enable_key) * 3:
            await change("cards")
        assert (await read).revision >= revision


async def test_random_bytes_and_wrapped_roots_have_no_bound(node):
    async with AsyncClient(node.profile()) as kms:
        await kms.init_recovery(3, 2)
        epochs = await recoverable(kms)
        isolate(node, 3_600)
        assert len(await kms.random_bytes(8)) == 8
        assert (await kms.get_recovery()).epochs == epochs
