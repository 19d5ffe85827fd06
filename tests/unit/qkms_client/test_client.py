"""Both clients against scripted servers with real mutual TLS."""

import asyncio
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import grpc
import pytest
from google.protobuf.message import Message

from basics.eventually import eventually
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import audit_pb2, cluster_pb2, common_pb2, crypto_pb2, key_pb2
from qkms_client import AsyncClient, Client, errors
from qkms_client.types.access import AuditChain
from qkms_dev.cluster.waits import patient
from sdk_rigs.adapter_guides import load_guide
from sdk_rigs.either_client import Sdk, connect
from sdk_rigs.scripted_nodes import Drop, Refuse, ScriptedCluster, header

ROTATE = "KeyService/RotateKey"
GET = "KeyService/GetKey"


def rotated(replayed: bool = False, leader: str = "node-1") -> key_pb2.RotateKeyResponse:
    return key_pb2.RotateKeyResponse(
        header=header(7, leader=leader),
        key=key_pb2.Key(name="keys/payments", primary_version=2, revision=7),
        version=key_pb2.KeyVersion(name="keys/payments/versions/2", version=2),
        replayed=replayed,
    )


class Ledger:
    """Applies a rotation once per request_id, like the cluster."""

    def __init__(self) -> None:
        self.applied: list[str] = []

    def apply(self, request: Message) -> key_pb2.RotateKeyResponse:
        assert isinstance(request, key_pb2.RotateKeyRequest)
        replayed = request.request_id in self.applied
        if not replayed:
            self.applied.append(request.request_id)
        return rotated(replayed)


async def rotate(client: AsyncClient) -> bool:
    return (await client.rotate_key("payments", expected_primary_version=1)).replayed


async def test_a_lost_response_is_recovered_with_the_same_request_id(
    cluster: ScriptedCluster,
) -> None:
    ledger = Ledger()

    def lossy(request: Message, number: int) -> Message:
        ledger.apply(request)
        raise Drop

    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda request, _: ledger.apply(request))
    cluster.nodes["node-1"].on(ROTATE, key_pb2.RotateKeyRequest, lossy)
    async with AsyncClient(cluster.profile()) as client:
        assert await rotate(client)
    assert len(ledger.applied) == 1
    sent = [r.SerializeToString() for node in cluster.nodes.values() for r in node.requests(ROTATE)]
    assert len(sent) == 2
    assert len(set(sent)) == 1


async def test_two_calls_are_two_requests(cluster: ScriptedCluster) -> None:
    ledger = Ledger()
    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda request, _: ledger.apply(request))
    async with AsyncClient(cluster.profile()) as client:
        assert not await rotate(client)
        assert not await rotate(client)
    assert len(ledger.applied) == 2


async def test_a_definite_refusal_is_not_retried(cluster: ScriptedCluster) -> None:
    def conflict(request: Message, number: int) -> Message:
        raise Refuse("VERSION_CONFLICT", grpc.StatusCode.ABORTED, {"expected": "1", "actual": "4"})

    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, conflict)
    async with AsyncClient(cluster.profile()) as client:
        with pytest.raises(errors.VersionConflict) as caught:
            await rotate(client)
    assert (caught.value.expected, caught.value.actual) == (1, 4)
    assert caught.value.request_id
    assert sum(len(node.calls) for node in cluster.nodes.values()) == 1


async def test_the_deadline_of_a_mutation_is_an_unknown_outcome(cluster: ScriptedCluster, skipped_pauses) -> None:
    def lost(request: Message, number: int) -> Message:
        raise Drop

    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lost)
    async with AsyncClient(cluster.profile(timeout_s=0.6)) as client:
        await connect(client)
        with skipped_pauses(), pytest.raises(errors.OutcomeUnknown) as caught:
            await rotate(client)
    sent = {
        r.request_id
        for node in cluster.nodes.values()
        for r in node.requests(ROTATE)
        if isinstance(r, key_pb2.RotateKeyRequest)
    }
    assert sent == {caught.value.request_id}


async def test_a_silent_node_costs_only_one_attempt(cluster: ScriptedCluster) -> None:
    """node-1 accepts the request and never answers, like a paused process."""
    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda _r, _n: rotated())
    cluster.nodes["node-1"].silent = True
    async with AsyncClient(cluster.profile(attempt_timeout_s=0.3)) as client:
        await connect(client)
        assert not await rotate(client)
    assert cluster.nodes["node-1"].requests(ROTATE)


async def test_a_stopped_node_is_skipped(cluster: ScriptedCluster) -> None:
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda _r, _n: key_pb2.GetKeyResponse(header=header(3)))
    await cluster.stop("node-1")
    async with AsyncClient(cluster.profile()) as client:
        await client.get_key("payments")
        await client.get_key("keys/payments")
    assert len(cluster.nodes["node-2"].requests(GET)) == 2


async def test_with_all_nodes_stopped_a_mutation_is_unavailable(cluster: ScriptedCluster, skipped_pauses) -> None:
    for node_id in cluster.nodes:
        await cluster.stop(node_id)
    async with AsyncClient(cluster.profile(timeout_s=0.5)) as client:
        with skipped_pauses(), pytest.raises(errors.Unavailable):
            await rotate(client)


async def test_mutations_follow_the_leader(cluster: ScriptedCluster) -> None:
    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda _r, _n: rotated(leader="node-2"))
    async with AsyncClient(cluster.profile()) as client:
        await rotate(client)
        await rotate(client)
        assert len(cluster.nodes["node-2"].requests(ROTATE)) == 1

        def moved(request: Message, number: int) -> Message:
            raise Refuse("NOT_COMMITTED", metadata={"leader": "node-3"})

        cluster.nodes["node-2"].on(ROTATE, key_pb2.RotateKeyRequest, moved)
        await rotate(client)
    assert len(cluster.nodes["node-3"].requests(ROTATE)) == 1


async def test_the_next_read_sees_the_clients_own_write(cluster: ScriptedCluster) -> None:
    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda _r, _n: rotated())
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda _r, _n: key_pb2.GetKeyResponse(header=header(7)))
    async with AsyncClient(cluster.profile()) as client:
        await rotate(client)
        assert client.revision == 7
        await client.get_key("payments")
    (sent,) = (r for node in cluster.nodes.values() for r in node.requests(GET))
    assert isinstance(sent, key_pb2.GetKeyRequest)
    assert sent.consistency == common_pb2.Consistency(level=common_pb2.AT_LEAST, revision=7)


async def test_the_node_sees_the_callers_certificate(cluster: ScriptedCluster) -> None:
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda _r, _n: key_pb2.GetKeyResponse(header=header()))
    async with AsyncClient(cluster.profile()) as client:
        await client.get_key("payments")
        assert client.principal == "spiffe://qkms.dev/service/payments"
    assert client.principal in cluster.nodes["node-1"].peers


async def test_a_caller_without_permission_gets_nothing(cluster: ScriptedCluster, skipped_pauses) -> None:
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda _r, _n: key_pb2.GetKeyResponse(header=header()))
    profile = cluster.profile(timeout_s=1.0)
    stranger = DevelopmentPki(profile.ca.parent / "other").issue(Identity("service", "payments"))
    foreign = replace(profile, certificate=stranger.certificate, private_key=stranger.private_key)
    async with AsyncClient(foreign) as client:
        with skipped_pauses(), pytest.raises(errors.Unavailable, match="refuses the certificate"):
            await client.get_key("payments")
    assert not any(node.calls for node in cluster.nodes.values())


async def test_a_server_of_another_ca_gets_nothing(cluster: ScriptedCluster, skipped_pauses) -> None:
    profile = cluster.profile(timeout_s=1.0)
    other = DevelopmentPki(profile.ca.parent / "other").certificate_path
    async with AsyncClient(replace(profile, ca=other)) as client:
        with skipped_pauses(), pytest.raises(errors.Unavailable):
            await client.encrypt("payments", b"canary")
    assert not any(node.calls for node in cluster.nodes.values())


def event(revision: int) -> key_pb2.KeyEvent:
    return key_pb2.KeyEvent(revision=revision, type=key_pb2.KEY_ROTATED, name="keys/payments", version=revision)


def batch(*revisions: int) -> key_pb2.WatchKeysResponse:
    last = max(revisions, default=0)
    message = key_pb2.WatchKeysResponse(
        header=header(last), events=[event(r) for r in revisions], resume_token=f"after-{last}"
    )
    message.header.staleness.FromMilliseconds(5)
    return message


async def test_a_watch_continues_at_another_node_without_gaps_or_duplicates(cluster: ScriptedCluster) -> None:
    async def breaks(request: Message, number: int) -> AsyncIterator[Message]:
        yield batch(1, 2)
        raise Drop

    async def resumes(request: Message, number: int) -> AsyncIterator[Message]:
        assert isinstance(request, key_pb2.WatchKeysRequest)
        assert request.resume_token == "after-2"
        yield batch(2, 3)
        await asyncio.Event().wait()

    cluster.nodes["node-1"].on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, breaks)
    cluster.nodes["node-2"].on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, resumes)
    cluster.nodes["node-3"].on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, resumes)
    seen: list[int] = []
    async with AsyncClient(cluster.profile()) as client, client.watch_keys("payments") as watch:
        async for happened in watch:
            seen.append(happened.revision)
            if happened.revision == 3:
                break
    assert seen == [1, 2, 3]


async def test_a_client_connects_while_all_threads_of_the_event_loop_are_busy(cluster: ScriptedCluster) -> None:
    cluster.on_all(GET, key_pb2.GetKeyRequest, lambda *_: key_pb2.GetKeyResponse(header=header()))
    loop = asyncio.get_running_loop()
    end = threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    busy = loop.run_in_executor(None, end.wait)
    try:
        async with AsyncClient(cluster.profile()) as client:
            await client.get_key("payments")
    finally:
        end.set()  # the event loop waits for its threads when it ends
    await busy


async def test_a_watch_goes_on_after_a_request_that_was_cancelled(cluster: ScriptedCluster) -> None:
    cancelled = asyncio.Event()

    async def two(request: Message, number: int) -> AsyncIterator[Message]:
        yield batch(1)
        await cancelled.wait()
        yield batch(2)
        await asyncio.Event().wait()

    for node in cluster.nodes.values():
        node.on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, two)
    async with AsyncClient(cluster.profile()) as client, client.watch_keys("payments") as watch:
        assert (await anext(watch)).revision == 1
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.1)
        cancelled.set()
        assert (await anext(watch)).revision == 2
    assert cluster.total("KeyService/WatchKeys") == 1


async def test_compacted_history_ends_a_watch(cluster: ScriptedCluster) -> None:
    async def compacted(request: Message, number: int) -> AsyncIterator[Message]:
        yield batch()
        raise Refuse("HISTORY_COMPACTED", grpc.StatusCode.OUT_OF_RANGE, {"oldest_revision": "90"})

    for node in cluster.nodes.values():
        node.on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, compacted)
    async with AsyncClient(cluster.profile()) as client:
        with pytest.raises(errors.HistoryCompacted) as caught:
            await anext(client.watch_keys(resume_token="after-1"))
    assert caught.value.oldest_revision == 90


async def test_the_guides_cache_survives_a_compacted_history(cluster: ScriptedCluster, tmp_path) -> None:
    cache: dict[str, bytes] = {}
    tokens = []

    async def watch(request: key_pb2.WatchKeysRequest, number: int) -> AsyncIterator[Message]:
        tokens.append(request.resume_token)
        cache["keys/cards"] = b"cached while no watch was open"
        yield batch()
        if len(tokens) == 1:
            raise Refuse("HISTORY_COMPACTED", grpc.StatusCode.OUT_OF_RANGE, {"oldest_revision": "90"})
        await asyncio.Event().wait()

    for node in cluster.nodes.values():
        node.on_stream("KeyService/WatchKeys", key_pb2.WatchKeysRequest, watch)
    with Client(cluster.profile()) as kms:
        keep_fresh = load_guide("sdk.md", kms, tmp_path)["keep_fresh"]
        thread = asyncio.ensure_future(asyncio.to_thread(keep_fresh, kms, cache))
        await eventually(lambda: asyncio.sleep(0, tokens == ["", ""] and not cache))
        assert not thread.done()
    await thread


async def test_a_backup_comes_from_a_node_that_can_be_reached(cluster: ScriptedCluster, sdk: Sdk) -> None:
    async def whole(request: Message, number: int) -> AsyncIterator[Message]:
        yield cluster_pb2.BackupResponse(data=b"backup", last=True)

    for node in cluster.nodes.values():
        node.on_stream("ClusterService/Backup", cluster_pb2.BackupRequest, whole)
    cluster.on_all(
        "ClusterService/ListEndpoints",
        cluster_pb2.ListEndpointsRequest,
        lambda *_: cluster_pb2.ListEndpointsResponse(),
    )
    await cluster.stop("node-1")
    pieces: list[bytes] = []
    assert await sdk("save_backup", pieces.append, passphrase=b"a long passphrase", argon2_memory_kib=8192) == 6
    assert pieces == [b"backup"]
    with pytest.raises(errors.Unavailable, match="failed to connect"):
        await sdk(
            "save_backup", pieces.append, passphrase=b"a long passphrase", argon2_memory_kib=8192, node="node-1"
        )


@pytest.mark.slow
async def test_the_timeout_of_a_backup_ends_the_wait_for_a_silent_node(cluster: ScriptedCluster, sdk: Sdk) -> None:
    async def stall(request: Message, number: int) -> AsyncIterator[Message]:
        if cluster.total("ClusterService/Backup") > 1:
            yield cluster_pb2.BackupResponse(data=b"begun")
        await asyncio.Event().wait()

    for node in cluster.nodes.values():
        node.on_stream("ClusterService/Backup", cluster_pb2.BackupRequest, stall)
    pieces: list[bytes] = []
    with pytest.raises(errors.DeadlineExceeded, match="fell silent"):
        await sdk("save_backup", pieces.append, timeout=patient(1))
    assert pieces == [b"begun"], "a second node was asked, and stalled later"


async def test_audit_records_are_read_from_a_node_under_another_name(cluster: ScriptedCluster) -> None:
    def page(request: Message, number: int) -> Message:
        assert isinstance(request, audit_pb2.QueryAuditRequest)
        following = "" if request.page_token else "1"
        record = audit_pb2.AuditRecord(method=f"after {request.page_token}")
        return audit_pb2.QueryAuditResponse(
            header=header(node="node-1"), records=[record], next_page_token=following
        )

    cluster.on_all("AuditService/QueryAudit", audit_pb2.QueryAuditRequest, page)
    first, second, _ = cluster.endpoints.values()
    async with AsyncClient(replace(cluster.profile(), endpoints={"near": first})) as client:
        found = [record.method async for record in client.query_audit(AuditChain.CALLS)]
        assert found == ["after ", "after 1"]
    async with AsyncClient(replace(cluster.profile(), endpoints={"near": first, "far": second})) as client:
        found = [record.method async for record in client.query_audit(AuditChain.CALLS, node="near")]
        assert found == ["after ", "after 1"]
        assert [record.method async for record in client.query_audit(AuditChain.CALLS)] == found


async def test_the_blocking_client_follows_the_same_rules(cluster: ScriptedCluster) -> None:
    ledger = Ledger()

    def lossy(request: Message, number: int) -> Message:
        ledger.apply(request)
        raise Drop

    cluster.on_all(ROTATE, key_pb2.RotateKeyRequest, lambda request, _: ledger.apply(request))
    cluster.nodes["node-1"].on(ROTATE, key_pb2.RotateKeyRequest, lossy)

    def blocking() -> bool:
        with Client(cluster.profile()) as client:
            return client.rotate_key("payments", expected_primary_version=1).replayed

    assert await asyncio.to_thread(blocking)
    assert len(ledger.applied) == 1


async def test_results_of_calls_hide_their_secrets(cluster: ScriptedCluster) -> None:
    canary = b"canary-canary-canary-canary-0123"
    cluster.on_all(
        "CryptoService/GenerateDataKey",
        crypto_pb2.GenerateDataKeyRequest,
        lambda _r, _n: crypto_pb2.GenerateDataKeyResponse(header=header(), plaintext=canary, ciphertext=b"s"),
    )
    async with AsyncClient(cluster.profile()) as client:
        key = await client.generate_data_key("payments")
    assert key.plaintext == canary
    assert "canary" not in f"{key} {key!r}"


async def test_a_closed_client_refuses_calls(cluster: ScriptedCluster) -> None:
    client = AsyncClient(cluster.profile())
    await client.close()
    with pytest.raises(errors.ClientClosed):
        await client.get_key("payments")
