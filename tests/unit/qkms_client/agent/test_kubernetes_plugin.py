"""The Kubernetes plugin at a real node: it bridges outages, follows rotations, and ends with a disabled key."""

import stat
import threading
import time
from contextlib import contextmanager
from datetime import timedelta

import grpc
import pytest

from data_loss import LosableServer
from qkms.kubernetes import kms_pb2 as pb
from qkms.kubernetes import kms_pb2_grpc
from qkms_client import Rule, VersionState
from qkms_client import errors as e
from qkms_client.agent.kubernetes import wrapping_keys
from qkms_client.agent.kubernetes.plugin import SocketUnavailable, serve
from qkms_client.agent.kubernetes.wrapping_keys import NotReady, WrappingKeys
from qkms_client.testing.server import OPERATOR, MemoryServer
from qkms_dev.cluster.waits import patient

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


class Clock:
    """The current time, moved on by tests."""

    later_s = 0.0

    def __call__(self):
        return time.time() + self.later_s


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


def test_the_key_id_follows_a_rotation_once_all_nodes_have_it_and_never_returns(kms):
    clock = Clock()
    keys = WrappingKeys(kms, kms.name, HOUR_S, clock)
    keys.check()
    old = sealed(keys)
    assert keys.key_id == f"{kms.name}/1"
    kms.rotate_key(kms.name)
    keys.check()
    assert keys.key_id == f"{kms.name}/1", "another node may not have the new version yet"
    fresh = WrappingKeys(kms, kms.name, HOUR_S, clock)
    fresh.check()
    assert "all nodes have it" in fresh.problem
    clock.later_s = STALENESS.total_seconds() + 1
    for each in (keys, fresh):
        each.check()
        assert each.key_id == f"{kms.name}/2"
        assert each.decrypt(*old) == b"seed"


def start(kms, clock=time.time, **options):
    keys = WrappingKeys(kms, kms.name, HOUR_S, clock, **options)
    keys.check()
    return keys


def rotate(kms):
    """Rotates the key so that plugins follow at their next check."""
    kms.update_key(kms.name, max_staleness=timedelta(milliseconds=1))
    kms.rotate_key(kms.name)
    time.sleep(0.002)


def retire(kms):
    return kms.retire_version(kms.name, 1, quiet=timedelta(0))


@contextmanager
def outage(server, kms):
    kms.update_key(kms.name, max_staleness=timedelta(milliseconds=1))
    server.cut()
    time.sleep(0.002)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(kms._rules, "timeout", 0.1)
            patch.setattr(wrapping_keys, "FALLBACK_S", 0.1)
            yield
    finally:
        server.heal()


def test_an_outage_is_bridged_for_a_limited_time(server, kms):
    clock, events = Clock(), []
    keys = start(kms, clock, report=lambda event, **_: events.append(event))
    stored = sealed(keys)
    with outage(server, kms):
        assert keys.decrypt(*sealed(keys)) == keys.decrypt(*stored) == b"seed"
        keys.check()
        clock.later_s = HOUR_S + 60
        with pytest.raises(NotReady, match="no contact"):
            keys.encrypt(b"seed")
        with pytest.raises(e.Retryable):
            keys.decrypt(*stored)
        keys.check()
    keys.check()
    assert keys.decrypt(*sealed(keys)) == keys.decrypt(*stored) == b"seed"
    assert events == ["ready", "offline", "unhealthy", "ready"]


def test_offline_zero_works_while_the_cluster_responds(kms):
    keys = WrappingKeys(kms, kms.name, 0)
    keys.check()
    assert keys.decrypt(*sealed(keys)) == b"seed"


def test_a_restarted_plugin_bridges_an_outage(server, kms, tmp_path):
    stored = sealed(start(kms, path=tmp_path / "keys"))
    rotate(kms)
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
    rotate(kms)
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
    rotate(kms)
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
    assert other.key_id == f"{kms.name}/2", "without the usual wait"
    kms.update_key(kms.name, allow_compromised_decrypt=False)
    with pytest.raises(e.VersionCompromised):
        keys.decrypt(*stored)


@pytest.mark.parametrize("withdrawn", ["crypto.decrypt", "keys.get"])
def test_leases_follow_a_policy_without_derive(withdrawn):
    allowed = Rule(("crypto.encrypt", "crypto.decrypt", "keys.*"))
    with MemoryServer([allowed]) as server, server.client("etcd") as kms, server.client(OPERATOR) as operator:
        kms.name = kms.create_key("etcd").key_id
        keys = start(kms)
        stored = sealed(keys)
        rotate(kms)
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
        rotate(kms)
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
def served(keys, socket):
    stop = threading.Event()
    thread = threading.Thread(target=serve, args=(keys, socket, stop))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_an_api_server_finds_the_socket_and_what_it_expects(kms, tmp_path):
    socket = tmp_path / "kms.sock"
    with served(WrappingKeys(kms, kms.name, HOUR_S), socket), grpc.insecure_channel(f"unix:{socket}") as channel:
        stub = kms_pb2_grpc.KeyManagementServiceStub(channel)
        while (status := stub.Status(pb.StatusRequest(), wait_for_ready=True)).healthz != "ok":
            time.sleep(0.02)
        assert stat.S_IMODE(socket.stat().st_mode) == 0o600
        made = stub.Encrypt(pb.EncryptRequest(plaintext=bytes(32), uid="1"))
        assert (status.version, made.key_id) == ("v2", status.key_id)
        assert 0 < len(made.ciphertext) < 1024
        request = pb.DecryptRequest(ciphertext=made.ciphertext, key_id=made.key_id, annotations=made.annotations)
        assert stub.Decrypt(request).plaintext == bytes(32)
        del request.annotations["wrapping-key.qkms.dev"]
        with pytest.raises(grpc.RpcError, match="annotation"):
            stub.Decrypt(request)
    assert not socket.exists()


def test_a_file_in_place_of_the_socket_is_kept(kms, tmp_path):
    taken = tmp_path / "notes"
    taken.write_text("mine")
    with pytest.raises(SocketUnavailable, match="is not a socket"):
        serve(WrappingKeys(kms, kms.name, HOUR_S), taken, threading.Event())
    assert taken.read_text() == "mine"
