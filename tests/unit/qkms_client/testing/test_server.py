"""The in-memory server behaves like a cluster in everything that a service's test can observe."""

import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from queue import Queue

import pytest

from qkms_client import (
    Client,
    Consistency,
    EstablishedSession,
    Grade,
    PendingSession,
    Rule,
    at_least,
    bounded,
    errors,
    linearizable,
)
from qkms_client.consistency import STALE_OK
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.node


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(timeout_s=patient(15)) as running:
        yield running


@pytest.fixture
def payments(server: MemoryServer) -> Iterator[Client]:
    with server.client("payments") as client:
        yield client


def test_a_key_is_made_used_and_rotated(payments: Client) -> None:
    payments.create_key("cards")
    sealed = payments.encrypt("cards", b"4111", context={"tenant": "a"})
    assert sealed.grade is Grade.PQC
    rotation = payments.rotate_key("cards")
    assert (rotation.version.version, rotation.replayed) == (2, False)
    assert payments.decrypt("cards", sealed.ciphertext, context={"tenant": "a"}).plaintext == b"4111"
    with pytest.raises(errors.CiphertextRejected):
        payments.decrypt("cards", sealed.ciphertext, context={"tenant": "b"})


def test_a_session_between_two_services(server: MemoryServer, payments: Client) -> None:
    offered: Queue[str] = Queue()
    with server.client("ledger") as ledger, ThreadPoolExecutor(1) as pool:
        opening = pool.submit(
            payments.open_session, "spiffe://qkms.dev/service/ledger", announce=offered.put, timeout=patient(20)
        )
        with pytest.raises(TypeError, match="initiator"):
            ledger.join_session("8f1d2b1e-0f5c-4f0e-9a57-0d1c54a8d0b5")
        theirs = ledger.join_session(offered.get(), initiator=payments.principal, timeout=patient(20))
        ours = opening.result()
    assert ours.fingerprint() == theirs.fingerprint()


def test_a_session_may_be_announced_with_the_same_client(payments: Client) -> None:
    with pytest.raises(errors.SessionNotEstablished, match="CLOSED"):
        payments.open_session(
            "spiffe://qkms.dev/service/ledger", announce=payments.close_session, timeout=patient(20)
        )


def test_both_parts_of_a_session_can_be_retried_after_it_was_closed(
    server: MemoryServer, payments: Client
) -> None:
    opening = PendingSession()
    joining = PendingSession(opening.session_id)
    with server.client("ledger") as ledger, ThreadPoolExecutor(1) as pool:

        def offer() -> EstablishedSession:
            return payments.open_session("spiffe://qkms.dev/service/ledger", session=opening, timeout=patient(20))

        offered = pool.submit(offer)
        keys = [ledger.join_session(joining, initiator="*", timeout=patient(20)), offered.result()]
        ledger.close_session(opening.session_id)
        keys += [offer(), ledger.join_session(joining, initiator="*", timeout=patient(20))]
    assert len({each.fingerprint() for each in keys}) == 1
    assert all(each.authenticated for each in keys)


def test_a_server_without_quorum_refuses_calls_that_need_one(
    server: MemoryServer, payments: Client, skipped_pauses
) -> None:
    payments.create_key("cut-off")
    server.cut()
    try:
        with skipped_pauses(), pytest.raises(errors.NoQuorum):
            payments.get_key("cut-off", consistency=linearizable(), timeout=patient(1))
        assert payments.encrypt("cut-off", b"x", consistency=bounded(timedelta(minutes=1))).ciphertext
        with skipped_pauses(), pytest.raises(errors.TooStale):
            payments.encrypt("cut-off", b"x", consistency=bounded(timedelta(milliseconds=1)), timeout=patient(1))
    finally:
        server.heal()


def test_a_policy_of_the_tests_own_is_kept() -> None:
    with (
        MemoryServer(rules=()) as closed,
        closed.client("anyone") as client,
        pytest.raises(errors.PermissionDenied),
    ):
        client.create_key("nothing")


def test_rules_of_the_sdk_apply_with_their_conditions() -> None:
    rules = (Rule(("keys.create",), keys=("*",)), Rule(("crypto.encrypt",), ("cards",), context_keys=("tenant",)))
    with MemoryServer(rules=rules) as server, server.client("anyone") as client:
        client.create_key("cards")
        client.create_key("others")
        assert client.encrypt("cards", b"x", context={"tenant": "a"}).version == 1
        with pytest.raises(errors.PermissionDenied):
            client.encrypt("cards", b"x")
        with pytest.raises(errors.PermissionDenied):
            client.encrypt("others", b"x", context={"tenant": "a"})


def test_an_invalid_policy_stops_the_server() -> None:
    before = [thread.name for thread in threading.enumerate()].count("qkms-memory")
    with pytest.raises(errors.InvalidField, match="takes no context_keys"):
        MemoryServer(rules=(Rule(("*",), allow=False, context_keys=("tenant",)),)).__enter__()
    assert [thread.name for thread in threading.enumerate()].count("qkms-memory") == before


def test_a_port_that_was_taken_meanwhile_is_replaced() -> None:
    server = MemoryServer(timeout_s=patient(15))
    host, _, port = server.address.rpartition(":")
    with socket.create_server((host, int(port))), server, server.client("payments") as client:
        client.create_key("cards")
        assert server.address != f"{host}:{port}"


@pytest.mark.parametrize(
    "consistency", [STALE_OK, at_least(1), bounded(timedelta(hours=1))], ids=lambda level: level.level.name
)
def test_a_callers_consistency_never_exceeds_the_keys_own_staleness_bound(
    server: MemoryServer, payments: Client, consistency: Consistency, skipped_pauses
) -> None:
    key = f"bounded-{consistency.level.name.lower().replace('_', '-')}"
    payments.create_key(key, max_staleness=timedelta(milliseconds=200))
    sealed = payments.encrypt(key, b"x", consistency=consistency).ciphertext
    server.cut()
    try:
        time.sleep(0.3)
        with skipped_pauses(), pytest.raises((errors.TooStale, errors.DeadlineExceeded)):
            payments.encrypt(key, b"x", consistency=consistency, timeout=patient(1))
        with skipped_pauses(), pytest.raises((errors.TooStale, errors.DeadlineExceeded)):
            payments.decrypt(key, sealed, consistency=consistency, timeout=patient(1))
        assert payments.get_key(key, consistency=STALE_OK).primary_version == 1
    finally:
        server.heal()


def test_rotation_periods_lead_times_and_grace_periods_end_when_time_advances() -> None:
    with MemoryServer(timeout_s=patient(15)) as server, server.admin() as admin:
        month = timedelta(days=30)
        admin.create_key("data", rotation_period=month, allow_leases=True)
        admin.create_key("tokens", algorithm="ED25519", rotation_period=month, lead_time=timedelta(hours=1))
        admin.disable_key(admin.create_key("stopped", rotation_period=month))
        server.advance(timedelta(days=61))
        assert [key.primary_version for key in admin.list_keys()] == [3, 1, 3]
        admin.destroy_version("data", 1, grace=timedelta(days=7))
        server.advance(timedelta(days=6, hours=23))
        assert admin.list_versions("data")[0].state.name == "DESTROY_SCHEDULED"
        server.advance(timedelta(hours=2))
        assert admin.list_versions("data")[0].state.name == "DESTROYED"
        assert admin.leased_key("data").encrypt(b"4111").version == 3


@pytest.mark.slow
def test_a_plain_script_prints_nothing() -> None:
    script = "import qkms_client.testing as t\nwith t.MemoryServer() as s, s.admin() as a: a.create_key('a')"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout + done.stderr == ""
