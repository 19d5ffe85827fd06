"""The Kubernetes plugin at a real node: it bridges outages, follows rotations, and ends with a disabled key."""

import socket
import stat
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta

import grpc
import pytest
from click.testing import CliRunner

from basics.clocks import ShiftedClock
from basics.eventually import until
from one_node.data_loss import LosableServer
from qkms.kubernetes import kms_pb2 as pb
from qkms.kubernetes import kms_pb2_grpc
from qkms_client import AuditChain, Rule, VersionState
from qkms_client import errors as e
from qkms_client.agent.kubernetes import plugin, wrapping_keys
from qkms_client.agent.kubernetes.plugin import ask_status, serve
from qkms_client.agent.kubernetes.socket_file import SocketTaken, SocketUnavailable
from qkms_client.agent.kubernetes.wrapping_keys import NotReady, WrappingKeys
from qkms_client.agent.main import main
from qkms_client.testing.server import OPERATOR, MemoryServer
from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import require_shown

pytestmark = [pytest.mark.node, pytest.mark.slow]

STALENESS = timedelta(seconds=30)
HOUR_S = 3_600.0


@pytest.fixture(scope="module")
def server():
    with MemoryServer() as one:
        yield one


@pytest.fixture
def kms(server):
    """A client, and a new key for it."""
    with server.client("operator") as client:
        client.name = f"etcd-{time.monotonic_ns()}"
        client.create_key(client.name, max_staleness=STALENESS)
        yield client


@pytest.fixture(autouse=True)
def time_to_answer(monkeypatch):
    """A slow machine must not look like an outage."""
    monkeypatch.setattr(wrapping_keys, "FALLBACK_S", patient(10))


def sealed(keys, plaintext=b"seed"):
    ciphertext, used = keys.encrypt(plaintext)
    return ciphertext, used.wrapped


def test_another_plugin_decrypts_and_nobody_else(server, kms):
    first = WrappingKeys(kms, kms.name, HOUR_S)
    with pytest.raises(NotReady, match="not reached"):
        first.encrypt(b"seed")
    first.check()
    ciphertext, wrapped = sealed(first)
    with server.client("another") as client:
        second = WrappingKeys(client, kms.name, HOUR_S)
        assert second.decrypt(ciphertext, wrapped) == b"seed"
        with pytest.raises(e.CiphertextRejected):
            second.decrypt(ciphertext[:-1] + bytes([ciphertext[-1] ^ 1]), wrapped)


def test_running_and_starting_plugins_follow_a_rotation_at_once(kms):
    running = start(kms)
    old = sealed(running)
    kms.rotate_key(kms.name)
    running.check()
    for keys in (running, start(kms)):
        assert keys.announce() == ("", f"{kms.name}/2")
        assert keys.decrypt(*old) == b"seed"


def test_encrypt_agrees_with_the_status_before_it(kms):
    clock = ShiftedClock()
    keys = start(kms, clock)
    assert keys.announce() == ("", f"{kms.name}/1")
    kms.rotate_key(kms.name)
    clock.ahead_s = -60  # however slow the machine is
    keys.check()
    assert keys.encrypt(b"seed")[1].key_id == f"{kms.name}/1"
    clock.ahead_s = 60
    assert keys.encrypt(b"seed")[1].key_id == f"{kms.name}/2"


def test_a_rotation_during_the_first_check_does_not_fail_it(kms, monkeypatch):
    derive = kms.derive_key

    def derive_and_rotate(*arguments, **options):
        monkeypatch.setattr(kms, "derive_key", derive)
        derived = derive(*arguments, **options)
        kms.rotate_key(kms.name)
        return derived

    monkeypatch.setattr(kms, "derive_key", derive_and_rotate)
    assert start(kms).announce() == ("", f"{kms.name}/2")


def test_no_key_id_returns_after_a_restore():
    with LosableServer() as server, server.client("etcd") as kms:
        kms.name = kms.create_key("etcd").key_id
        backup = server.back_up()
        kms.rotate_key("etcd")
        keys = start(kms)
        server.lose_data()
        server.restore(backup)
        keys.check()
        with server.client("another") as other:
            other.name = "etcd"
            assert keys.key_id == start(other).key_id == f"etcd/1-{kms.history}"


def start(kms, clock=time.time, **options):
    keys = WrappingKeys(kms, kms.name, HOUR_S, clock, **options)
    keys.check()
    return keys


def retire(kms):
    return kms.retire_version(kms.name, 1, quiet=timedelta(0))


@contextmanager
def outage(server, kms):
    kms.update_key(kms.name, max_staleness=timedelta(milliseconds=1))
    server.cut()
    time.sleep(0.002)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(kms._shared, "timeout", 0.1)
            patch.setattr(wrapping_keys, "FALLBACK_S", 0.1)
            yield
    finally:
        server.heal()


def test_an_outage_is_bridged_for_a_limited_time(server, kms):
    clock = ShiftedClock()
    events = []
    keys = start(kms, clock, report=lambda event, **_: events.append(event))
    stored = sealed(keys)
    with outage(server, kms):
        assert keys.decrypt(*sealed(keys)) == keys.decrypt(*stored) == b"seed"
        keys.check()
        clock.ahead_s = HOUR_S + 60
        assert keys.announce()[1] == "", "with a key_id, an API server would write forever"
        with pytest.raises(NotReady, match="no contact"):
            keys.encrypt(b"seed")
        with pytest.raises(e.Retryable):
            keys.decrypt(*stored)
        keys.check()
    keys.check()
    assert keys.decrypt(*sealed(keys)) == keys.decrypt(*stored) == b"seed"
    assert events == ["ready", "offline", "unhealthy", "recovered", "ready"]


def test_offline_zero_works_while_the_cluster_responds(kms):
    keys = WrappingKeys(kms, kms.name, 0)
    keys.check()
    assert keys.decrypt(*sealed(keys)) == b"seed"


def test_a_restarted_plugin_bridges_an_outage(server, kms, tmp_path):
    stored = sealed(start(kms, path=tmp_path / "keys"))
    kms.rotate_key(kms.name)
    restarted = start(kms, path=tmp_path / "keys")
    with outage(server, kms):
        assert restarted.decrypt(*stored) == b"seed"


def test_plugins_read_what_others_write_during_an_outage(server, kms):
    first, second = start(kms), start(kms)
    with outage(server, kms):
        assert second.decrypt(*sealed(first)) == b"seed"


@pytest.mark.parametrize("name", ["damaged", "absent/keys"])
def test_an_unusable_key_file_is_only_a_warning(kms, tmp_path, name):
    (tmp_path / "damaged").write_text(f"{kms.name} 01")
    events = []
    sealed(start(kms, path=tmp_path / name, report=lambda event, **_: events.append(event)))
    assert sorted(events) == ["ready", "warning"]


def test_retire_sees_a_key_that_the_api_server_has_cached(kms):
    keys = start(kms)
    stored = sealed(keys)
    kms.rotate_key(kms.name)
    keys.check()
    retire(kms)
    keys.check()
    assert retire(kms).wanted
    with pytest.raises(e.VersionDisabled):
        keys.decrypt(*stored)
    kms.enable_version(kms.name, 1)
    keys.check()
    retire(kms)
    keys.check()
    assert retire(kms).version.state is VersionState.DESTROY_SCHEDULED, "a use is reported once"


@pytest.mark.parametrize("used", [False, True])
def test_retire_sees_a_preloaded_key_only_if_it_was_used(server, kms, tmp_path, used):
    stored = sealed(start(kms, path=tmp_path / "keys"))
    kms.rotate_key(kms.name)
    keys = start(kms, path=tmp_path / "keys")
    if used:
        with outage(server, kms):
            keys.decrypt(*stored)
    retire(kms)
    keys.check()
    assert bool(retire(kms).wanted) == used
    with outage(server, kms), pytest.raises(e.Retryable):
        keys.decrypt(*stored)


def test_a_compromised_version_never_encrypts(kms):
    kms.update_key(kms.name, allow_compromised_decrypt=True)
    keys, other = start(kms), start(kms)
    stored = sealed(keys)
    kms.compromise_version(kms.name, 1, reason="a copy was found")
    with pytest.raises(NotReady, match="compromised"):
        keys.encrypt(b"seed")
    assert keys.decrypt(*stored) == b"seed"
    kms.rotate_key(kms.name)
    other.check()
    assert other.key_id == f"{kms.name}/2"
    kms.update_key(kms.name, allow_compromised_decrypt=False)
    with pytest.raises(e.VersionCompromised):
        keys.decrypt(*stored)


@pytest.mark.parametrize("withdrawn", ["crypto.decrypt", "keys.get"])
def test_leases_follow_a_policy_without_derive(withdrawn):
    allowed = Rule(("crypto.encrypt", "crypto.decrypt", "keys.*"), keys=("*",))
    with MemoryServer([allowed]) as server, server.client("etcd") as kms, server.admin() as operator:
        kms.name = kms.create_key("etcd").key_id
        keys = start(kms)
        stored = sealed(keys)
        kms.rotate_key(kms.name)
        keys.check()
        operator.update_policy(OPERATOR, [allowed, Rule((withdrawn,), allow=False)])
        keys.check()
        assert "PERMISSION_DENIED" in keys.problem
        operator.update_policy(OPERATOR, [allowed])
        with outage(server, kms), pytest.raises(e.Retryable):
            keys.decrypt(*stored)
        keys.check()
        with outage(server, kms):
            assert keys.decrypt(*stored) == b"seed"


def test_the_key_id_changes_when_a_new_cluster_reuses_a_version_number():
    """So does a restored cluster of 0.1.0; later ones skip the numbers."""
    with LosableServer() as server, server.client("etcd") as kms:
        kms.name = kms.create_key("etcd").key_id
        kms.rotate_key(kms.name)
        for number in range(20):  # a revision that the new cluster does not reach
            kms.create_key(f"lost-{number}")
        keys = start(kms)
        assert keys.key_id == "etcd/2"
        server.lose_data()
        with server.client("operator") as operator:
            operator.create_key("etcd", max_staleness=timedelta(milliseconds=1))
            operator.rotate_key("etcd")
        keys.check()
        assert keys.key_id.startswith("etcd/2-")
        assert start(kms).decrypt(*sealed(keys)) == b"seed"


def test_a_disabled_key_ends_everything_at_the_next_check(kms):
    keys = WrappingKeys(kms, kms.name, HOUR_S)
    keys.check()
    stored = sealed(keys)
    kms.disable_key(kms.name)
    keys.check()
    assert "disabled" in keys.problem
    with pytest.raises(NotReady):
        keys.encrypt(b"seed")
    with pytest.raises(e.KeyDisabled):
        keys.decrypt(*stored)


@contextmanager
def served(kms, path, events=None):
    """Runs a plugin, and yields a stub for it."""

    def report(event, **fields):
        if events is not None:
            events.append((event, fields))

    stop = threading.Event()
    with ThreadPoolExecutor() as pool, grpc.insecure_channel(f"unix:{path}") as channel:
        serving = pool.submit(serve, WrappingKeys(kms, kms.name, HOUR_S), path, stop, report)
        try:
            until(lambda: serving.done() or ask_status(path) is not None)
            yield kms_pb2_grpc.KeyManagementServiceStub(channel)
        finally:
            stop.set()
        serving.result()


def serve_briefly(kms, path):
    stop = threading.Event()
    stop.set()
    serve(WrappingKeys(kms, kms.name, HOUR_S), path, stop, print)


def to_decrypt(made, **changed):
    fields = {"ciphertext": made.ciphertext, "key_id": made.key_id, "annotations": made.annotations}
    return pb.DecryptRequest(**fields | changed)


def test_decrypt_obeys_the_deadline_during_an_outage(kms, tmp_path):
    request = encrypt_under_an_unloaded_version(kms, tmp_path)
    request.uid = "waits"
    with served(kms, tmp_path / "kms.sock") as stub, pytest.MonkeyPatch.context() as patch:
        stub.Status(pb.StatusRequest())
        limits = []

        def decrypt(*_, timeout, correlation_id, **__):
            if correlation_id == request.uid:
                limits.append(timeout)
            raise e.DeadlineExceeded("no node responds")

        patch.setattr(kms, "decrypt", decrypt)
        for timeout in (kms.profile.timeout_s / 2, None):
            with pytest.raises(grpc.RpcError, match="no node responds") as caught:
                stub.Decrypt(request, timeout=timeout)
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    assert 0 < limits[0] < kms.profile.timeout_s / 2
    assert limits[1] is None, "the profile's limit"


@pytest.mark.slow
def test_calls_that_wait_for_the_cluster_block_neither_status_nor_loaded_keys(server, kms, tmp_path, monkeypatch):
    request = encrypt_under_an_unloaded_version(kms, tmp_path)
    decrypt = kms.decrypt
    entered = threading.Semaphore(0)
    released = threading.Event()

    def hang(*arguments, correlation_id, **options):
        if correlation_id == "waits":
            entered.release()
            released.wait()
        return decrypt(*arguments, **options)

    def occupy(calls, waiting):
        released.clear()
        futures = [stub.Decrypt.future(request) for _ in range(calls)]
        try:
            assert all(entered.acquire(timeout=patient(10)) for _ in range(waiting))
            assert stub.Status(pb.StatusRequest(), timeout=patient(10)).healthz == "ok"
            if waiting < plugin.THREADS:
                assert stub.Decrypt(loaded, timeout=patient(10)).plaintext == b"seed"
        finally:
            released.set()
        return [future.code() for future in futures]

    monkeypatch.setattr(kms, "decrypt", hang)
    request.uid = "waits"
    with served(kms, tmp_path / "kms.sock") as stub:
        loaded = to_decrypt(stub.Encrypt(pb.EncryptRequest(plaintext=b"seed")))
        with outage(server, kms):
            stub.Decrypt(loaded)  # notices the outage
            assert set(occupy(2 * plugin.THREADS, wrapping_keys.MAX_WAITING)) == {grpc.StatusCode.UNAVAILABLE}
    entered = threading.Semaphore(0)
    with served(kms, tmp_path / "kms.sock") as stub:
        assert set(occupy(plugin.THREADS, plugin.THREADS)) == {grpc.StatusCode.OK}


def encrypt_under_an_unloaded_version(kms, folder):
    with served(kms, folder / "other.sock") as stub:
        made = stub.Encrypt(pb.EncryptRequest(plaintext=b"seed"))
    kms.rotate_key(kms.name)
    return to_decrypt(made)


def test_an_api_server_finds_the_socket_and_what_it_expects(kms, tmp_path):
    path = tmp_path / "kms.sock"
    with served(kms, path) as stub:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        for version in (1, 2):
            expected = pb.StatusResponse(version="v2", healthz="ok", key_id=f"{kms.name}/{version}")
            assert stub.Status(pb.StatusRequest()) == expected
            made = stub.Encrypt(pb.EncryptRequest(plaintext=bytes(996)))
            assert (made.key_id, len(made.ciphertext)) == (expected.key_id, 1_024)
            assert stub.Decrypt(to_decrypt(made)).plaintext == bytes(996)
            kms.rotate_key(kms.name)
        with pytest.raises(grpc.RpcError, match="more than 996 bytes"):
            stub.Encrypt(pb.EncryptRequest(plaintext=bytes(997)))
    assert not list(tmp_path.iterdir())


def test_decrypt_checks_key_id_and_annotations(kms, tmp_path):
    with served(kms, tmp_path / "kms.sock") as stub:
        made = stub.Encrypt(pb.EncryptRequest(plaintext=b"seed"))
        for changed, problem in (
            ({"key_id": f"{kms.name}/2"}, "does not name version 1"),
            ({"key_id": "?"}, "does not name version 1"),
            ({"annotations": {}}, "must be exactly"),
            ({"annotations": {**made.annotations, "other.example": b""}}, "must be exactly"),
            ({"annotations": dict.fromkeys(made.annotations, b"?")}, "is damaged"),
        ):
            with pytest.raises(grpc.RpcError, match=f"(?s)INVALID_ARGUMENT.*{problem}"):
                stub.Decrypt(to_decrypt(made, **changed))
        assert stub.Decrypt(to_decrypt(made, key_id=f"{kms.name}/1-20270131T120000")).plaintext == b"seed"


@pytest.mark.parametrize("prefixes", [("keys/", "keys/"), ("keys/", ""), ("", "keys/")])
def test_data_stays_readable_under_either_spelling_of_the_key(kms, tmp_path, prefixes):
    writer, reader = (prefix + kms.name for prefix in prefixes)
    kms.name = writer
    with served(kms, tmp_path / "a.sock") as stub:
        made = stub.Encrypt(pb.EncryptRequest(plaintext=b"seed"))
    assert made.key_id == f"{writer}/1"  # as 0.1.0 stored it
    kms.name = reader
    with served(kms, tmp_path / "b.sock") as stub:
        assert stub.Decrypt(to_decrypt(made)).plaintext == b"seed"


def test_uids_are_logged_and_audited(server, kms, tmp_path):
    # the other tests' refusals would have this one only counted
    events = []
    own = server.client("audited")
    own.name = kms.name
    with own, served(own, tmp_path / "kms.sock", events) as stub:
        made = stub.Encrypt(pb.EncryptRequest(plaintext=b"seed", uid="uid-1"))
        stub.Decrypt(to_decrypt(made, uid="uid-2"))
        kms.disable_key(kms.name)
        with pytest.raises(grpc.RpcError, match="disabled"):
            stub.Decrypt(to_decrypt(made, uid="uid-3"))
    logged = [(event, fields["uid"]) for event, fields in events]
    assert logged == [("encrypted", "uid-1"), ("decrypted", "uid-2"), ("refused", "uid-3")]
    records = kms.query_audit(AuditChain.CALLS, request_id="uid-*")
    assert [(record.request_id, record.method.partition("/")[2], record.code) for record in records] == [
        ("uid-1", "Decrypt", "OK"),
        ("uid-1", "Encrypt", "OK"),
        ("uid-2", "Decrypt", "OK"),
        ("uid-3", "Decrypt", "KEY_DISABLED"),
    ]


def test_an_unhealthy_plugin_is_live_but_not_ready(kms, tmp_path):
    words = ["kubernetes-status", "--socket", str(tmp_path / "kms.sock")]

    def probe():
        return [CliRunner().invoke(main, words + flags).exit_code for flags in (["--live"], [])]

    with served(kms, tmp_path / "kms.sock") as stub:
        assert probe() == [0, 0]
        status = CliRunner().invoke(main, words).output.replace(kms.name, "etcd")
        require_shown("integrations/kubernetes.md", "Monitoring", status)
        kms.disable_key(kms.name)
        assert stub.Status(pb.StatusRequest()).key_id == ""
        assert probe() == [0, 4]
    assert probe() == [4, 4]


def test_a_live_socket_is_not_taken_but_a_dead_one_is(kms, tmp_path):
    path = tmp_path / "kms.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with served(kms, path):
        with pytest.raises(SocketTaken, match="another process serves"):
            serve_briefly(kms, path)
        assert ask_status(path).healthz == "ok"


def test_a_plugin_that_lost_its_socket_ends_and_keeps_that_of_its_successor(kms, tmp_path, monkeypatch):
    monkeypatch.setattr(plugin, "CHECK_S", 0.02)
    path = tmp_path / "kms.sock"
    other = tmp_path / "other.sock"
    with ThreadPoolExecutor() as pool, socket.socket(socket.AF_UNIX) as successor:
        serving = pool.submit(serve, WrappingKeys(kms, kms.name, HOUR_S), path, threading.Event(), print)
        until(lambda: serving.done() or path.exists())
        successor.bind(str(other))
        other.replace(path)
        with pytest.raises(SocketTaken, match="replaced"):
            serving.result()
    assert path.is_socket()


@pytest.mark.parametrize(
    ("name", "problem"), [("notes", "is not a socket"), ("absent/kms.sock", "must exist"), ("x" * 108, "too long")]
)
def test_an_unusable_path_is_refused(kms, tmp_path, name, problem):
    (tmp_path / "notes").write_text("mine")
    with pytest.raises(SocketUnavailable, match=problem):
        serve_briefly(kms, tmp_path / name)
    assert (tmp_path / "notes").read_text() == "mine"


def test_a_plugin_with_another_key_reads_the_secrets_of_the_former_one(kms, tmp_path):
    with served(kms, tmp_path / "kms.sock") as stub:
        made = stub.Encrypt(pb.EncryptRequest(plaintext=b"seed"))
    former, kms.name = kms.name, kms.create_key(f"{kms.name}-new").key_id
    with served(kms, tmp_path / "kms.sock") as stub:
        assert stub.Encrypt(pb.EncryptRequest(plaintext=b"new")).key_id == f"{kms.name}/1"
        assert stub.Decrypt(to_decrypt(made)).plaintext == b"seed"
        kms.disable_key(former)
        with pytest.raises(grpc.RpcError, match="KEY_DISABLED"):
            stub.Decrypt(to_decrypt(made))
        assert stub.Status(pb.StatusRequest()).healthz == "ok"
