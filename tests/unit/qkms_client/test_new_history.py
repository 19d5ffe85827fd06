"""Running clients and agents wait while an empty cluster awaits its restore, notice the new history, and go on."""

import logging
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from basics.clocks import ManualClock
from basics.eventually import until
from one_node.data_loss import LosableServer
from qkms_client import EventType, errors, linearizable
from qkms_client.agent import agent
from qkms_client.agent.kubernetes import wrapping_keys
from qkms_client.agent.kubernetes.wrapping_keys import WrappingKeys
from qkms_dev.cluster.waits import patient
from sdk_rigs.agent_ends import End, Memory

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def server():
    with LosableServer() as running:
        with running.client("operator") as operator:
            operator.create_key("cards", allow_leases=True, max_staleness=timedelta(hours=1))
            running.backup = running.back_up()
            operator.rotate_key("cards")
            for number in range(10):  # a revision that the empty cluster does not reach
                operator.create_key(f"lost-{number}")
        yield running


def test_a_service_waits_for_the_restore_then_drops_its_leases(server, caplog):
    with server.client("payments") as kms, kms.watch_keys("cards") as events, ThreadPoolExecutor() as pool:
        cards = kms.leased_key("cards")
        assert (cards.encrypt(b"").version, kms.history) == (2, 0)
        server.lose_data()
        event = pool.submit(next, events)
        for consistency in (None, linearizable()):
            with pytest.raises(errors.RevisionNotReached, match="waiting for a restore"):
                kms.encrypt("cards", b"", consistency=consistency, timeout=patient(4))
        with server.client("newcomer") as newcomer, pytest.raises(errors.KeyNotFound):
            newcomer.encrypt("cards", b"")

        with caplog.at_level(logging.WARNING):
            server.restore(server.backup)
            started = event.result(patient(60))
        assert (started.type, started.revision) == (EventType.HISTORY_STARTED, kms.history)
        assert sum(f"new history {kms.history}" in message for message in caplog.messages) == 1
        # The lease of the lost version had most of an hour left.
        assert kms.decrypt("cards", cards.encrypt(b"row")).version == 1
        kms.rotate_key("cards")
        assert EventType.KEY_ROTATED in (next(events).type for _ in range(3))


def test_a_client_that_starts_in_a_history_reports_no_change(server, caplog):
    server.lose_data()
    server.restore(server.backup)
    with server.client("payments") as kms, caplog.at_level(logging.WARNING):
        assert kms.leased_key("cards").encrypt(b"").version == 1
        assert kms.history > 0
    assert not [message for message in caplog.messages if "new history" in message]


def test_the_kubernetes_plugin_serves_from_its_cache_until_the_restore(server, monkeypatch):
    monkeypatch.setattr(wrapping_keys, "FALLBACK_S", patient(3))
    with server.client("etcd") as kms:
        kms.create_key("etcd")
        backup = server.back_up()
        keys = WrappingKeys(kms, "etcd", 3_600.0)
        keys.check()
        ciphertext, used = keys.encrypt(b"seed")
        server.lose_data()
        kms._shared.timeout = patient(3)
        keys.check()
        assert (keys.problem, keys.decrypt(ciphertext, used.wrapped)) == ("", b"seed")
        server.restore(backup)
        kms._shared.timeout = patient(30)
        keys.check()
        assert (keys.problem, keys.decrypt(ciphertext, used.wrapped), kms.history > 0) == ("", b"seed", True)


def test_agents_begin_a_rotation_again_whose_session_was_lost(server, monkeypatch):
    monkeypatch.setattr(agent, "POLL_S", 0.05)
    monkeypatch.setattr(agent, "IDLE_POLL_S", 0.1)
    lost = []

    def lose_once():
        if not lost:
            lost.append(True)
            server.lose_data()
            server.restore(server.backup)

    clock = ManualClock()  # It stands still, so no later rotation helps.
    with (
        End(server, "a", "t", Memory(), clock, 20) as a,
        End(server, "b", "t", Memory(on_install=lose_once), clock, 20) as b,
    ):
        until(lambda: a.target.keys)
    assert a.target.keys[-1].key == b.target.keys[-1].key != b.target.keys[0].key


def test_a_running_agent_meets_a_restarted_one_at_the_first_attempt_again(server, monkeypatch):
    """The restarted end finds the first attempt lost and offers it, while the other awaited the second."""
    monkeypatch.setattr(agent, "POLL_S", 0.05)
    monkeypatch.setattr(agent, "IDLE_POLL_S", 0.1)
    clock = ManualClock()
    with End(server, "b", "t", Memory(), clock, 20) as b:
        with End(server, "a", "t", Memory(), clock, 20) as a:
            until(lambda: a.target.keys)
        server.lose_data()
        server.restore(server.backup)
        with End(server, "a", "t", Memory(), clock, 20) as a:
            until(lambda: a.target.keys)
    assert a.target.keys[-1].key == b.target.keys[-1].key != b.target.keys[0].key
