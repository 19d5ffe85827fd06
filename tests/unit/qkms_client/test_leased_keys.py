"""Leased keys: the service encrypts and decrypts by itself, in the cluster's format, while the cluster lets it."""

import asyncio
import pickle
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import ANY

import pytest

from qkms.crypto.ciphertext import Cipher
from qkms_client import AsyncClient, Client
from qkms_client import errors as e
from qkms_client.flows.crypto import lease_book
from qkms_client.testing import MemoryServer
from qkms_client.types.access import AuditChain
from qkms_client.types.enums import Grade
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.node, pytest.mark.slow]

CONTEXT = {"tenant": "acme"}


@pytest.fixture
def time_to_report(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a client that is being closed needs longer for its last report."""
    for runner in ("aio", "sync"):
        monkeypatch.setattr(f"qkms_client.{runner}.leasing.REPORT_S", patient(10))


@pytest.fixture
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as one:
        yield one


@pytest.fixture
def kms(server: MemoryServer) -> Iterator[Client]:
    with server.client("payments") as one:
        one.create_key("cards", allow_leases=True)
        yield one


def calls(server: MemoryServer) -> list[str]:
    """The methods of CryptoService that the node has answered, from its audit log."""
    with server.client("auditor") as auditor:
        records = auditor.query_audit(AuditChain.CALLS)
        return [r.method.partition("/")[2] for r in records if r.method.startswith("CryptoService/")]


def test_either_side_decrypts_what_the_other_encrypted(server: MemoryServer, kms: Client) -> None:
    cards = kms.leased_key("cards")
    here = [cards.encrypt(b"%d" % n, context=CONTEXT, aad=b"row") for n in range(100)]
    there = kms.encrypt("cards", b"remote", context=CONTEXT, aad=b"row")
    assert [cards.decrypt(one, context=CONTEXT, aad=b"row").plaintext for one in here] == [
        b"%d" % n for n in range(100)
    ]
    assert cards.decrypt(there.ciphertext, context=CONTEXT, aad=b"row").plaintext == b"remote"
    assert kms.decrypt("cards", here[0], context=CONTEXT, aad=b"row").plaintext == b"0"
    assert calls(server) == ["LeaseKey", "Encrypt", "Decrypt"]
    for wrong in ({"context": {}}, {"aad": b"other"}):
        with pytest.raises(e.CiphertextRejected):
            cards.decrypt(here[0], **{"context": CONTEXT, "aad": b"row"} | wrong)
    with pytest.raises(e.CiphertextMalformed):
        cards.decrypt(b"short")


def test_a_key_that_allows_no_leases_is_used_through_the_cluster(server: MemoryServer, kms: Client) -> None:
    kms.create_key("plain")
    plain = kms.leased_key("plain")
    for _ in range(3):
        assert plain.decrypt(plain.encrypt(b"x")).plaintext == b"x"
    assert calls(server) == ["LeaseKey", *["Encrypt", "Decrypt"] * 3]
    with pytest.raises(e.KeyNotFound):
        kms.leased_key("absent").encrypt(b"x")


@pytest.mark.parametrize("moment", ["between two uses", "while the lease is fetched"])
def test_a_lease_ends_while_the_machine_is_suspended(kms, monkeypatch, moment):
    kms.update_key("cards", max_staleness=timedelta(hours=1))
    clocks = SimpleNamespace(monotonic=time.monotonic, time=time.time)
    monkeypatch.setattr("qkms_client.sync.leasing.time", clocks)
    cards = kms.leased_key("cards")

    def suspend():
        kms.disable_key("cards")
        clocks.time = lambda: time.time() + 3_601

    if moment == "between two uses":
        cards.encrypt(b"x")
        suspend()
    else:
        add = cards._leases.add
        monkeypatch.setattr(cards._leases, "add", lambda lease: (suspend(), add(lease)))
    with pytest.raises(e.KeyDisabled):
        cards.encrypt(b"x")


def test_a_renewal_ends_encryption_with_a_superseded_version(kms):
    kms.update_key("cards", max_staleness=timedelta(hours=1))  # so that no pause of this test ends the lease
    cards = kms.leased_key("cards")
    assert cards.encrypt(b"x").version == 1
    kms.rotate_key("cards")
    assert cards.encrypt(b"x").version == 1
    [lease] = cards._leases._list_leases()
    cards._renew([(lease, lease_book.Uses(2, 0, "report"))], time.monotonic())
    assert cards.encrypt(b"x").version == 2


@pytest.mark.parametrize("ending", ["disable", "rotate"])
def test_leases_follow_the_key_within_its_staleness(server: MemoryServer, kms: Client, ending: str) -> None:
    kms.update_key("cards", max_staleness=timedelta(milliseconds=200))
    cards = kms.leased_key("cards")
    sealed = cards.encrypt(b"x")
    assert sealed.version == 1
    if ending == "rotate":
        kms.rotate_key("cards")
        while cards.encrypt(b"x").version == 1:
            pass
        assert cards.decrypt(sealed).plaintext == b"x"
        return
    kms.disable_key("cards")

    def for_ever() -> None:
        while True:
            cards.encrypt(b"x")

    with pytest.raises(e.KeyDisabled):
        for_ever()


def test_a_lease_outlasts_the_quorum_for_its_time_only(server: MemoryServer, kms: Client, skipped_pauses) -> None:
    kms.update_key("cards", max_staleness=timedelta(seconds=patient(0.5)))
    with Client(replace(server.profile("payments"), timeout_s=patient(1))) as leasing:
        cards = leasing.leased_key("cards")
        sealed = cards.encrypt(b"x")
        server.cut()
        assert cards.decrypt(sealed).plaintext == b"x"

        def for_ever() -> None:
            while True:
                cards.encrypt(b"x")
                time.sleep(0.02)

        with skipped_pauses(), pytest.raises(e.TooStale):
            for_ever()


def test_a_lease_that_cannot_be_had_leaves_half_of_the_time_to_the_call(
    server: MemoryServer, kms: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    kms.update_key("cards", max_staleness=timedelta(milliseconds=1))
    limit = patient(1)
    left = []
    with Client(replace(server.profile("payments"), timeout_s=limit)) as leasing:
        monkeypatch.setattr(leasing, "encrypt", lambda *_, timeout, **__: left.append(timeout))
        server.cut()
        leasing.leased_key("cards").encrypt(b"x")
    assert left[0] < limit * 0.6


def test_each_renewal_comes_at_half_of_the_time() -> None:
    book = lease_book.LeaseBook()
    renewals = []
    book.add(lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 60.0, 30.0))
    for now in range(150):
        for lease, _ in book.due(now):
            renewals.append(now)
            book.renewed(lease, 1, now, 60.0)
        assert book.use("keys/cards", (), 0, now)
    assert renewals == [30, 60, 90, 120]


@pytest.mark.parametrize("times", [[0.0], [0.0, 0.1, 0.2], [0.0, 0.1, 20.0, 20.1, 20.2]])
def test_a_lease_that_is_not_in_steady_use_ends_without_a_renewal(times) -> None:
    book = lease_book.LeaseBook()
    lease = lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 0, 0, reported_ahead=1)
    lease.extend(0.0, 30.0)
    book.add(lease)
    for now in times:
        assert book.due(now) == []
        assert book.use("keys/cards", (), 1, now)
    assert book.due(29.0) == []
    assert book.due(30.0) == ([(lease, (0, len(times) - 1, ANY))] if times[1:] else [])
    assert lease.has_ended


def test_ten_thousand_leases_are_kept_and_seldom_searched() -> None:
    book = lease_book.LeaseBook()
    cipher = Cipher(bytes(32))
    for number in range(10_000):
        book.add(lease_book.Lease(f"keys/{number}", (), 1, Grade.PQC, cipher, 1, 30 + number / 1_000, 15))
    assert all(book.use(f"keys/{number}", (), 1, 10.0) for number in range(10_000))
    reports = [due for tick in range(50_000) if (due := book.due(tick / 1_000))]
    assert sum(map(len, reports)) == 10_000
    assert len(reports) < 50


@pytest.mark.parametrize("ending", ["disable_key", "erase_key"])
def test_a_key_that_is_out_of_use_costs_one_call_and_reports_no_use(server, kms, ending) -> None:
    getattr(kms, ending)("cards")
    with pytest.raises(e.KeyDisabled):
        kms.leased_key("cards").encrypt(b"x")
    [record] = [each for each in kms.query_audit(AuditChain.CALLS) if each.method.startswith("CryptoService/")]
    assert (record.method, record.encrypted) == ("CryptoService/LeaseKey", 0)


def test_the_uses_of_a_lease_that_ended_are_reported() -> None:
    book = lease_book.LeaseBook()
    book.add(lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 60.0, 30.0))
    assert book.use("keys/cards", (), 0, 20.0)
    assert [uses for _, uses in book.due(100.0)] == [(1, 0, ANY)]
    assert book.use("keys/cards", (), 0, 100.0) is None
    assert book.clear() == []


def end_unreported_lease(book):
    """Lets the last report of a lease fail at 100 s."""
    book.add(lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 60.0, 30.0))
    assert book.use("keys/cards", (), 0, 20.0)
    [report] = book.due(100.0)
    book.not_reported(*report)
    return report


def test_a_failed_last_report_waits_for_a_new_lease_instead_of_adding_to_an_overload() -> None:
    book = lease_book.LeaseBook()
    report = end_unreported_lease(book)
    assert not any(book.due(float(now)) for now in range(100, 300))
    book.add(lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 360.0, 330.0))
    assert book.due(360.0) == [report]


@pytest.mark.parametrize(("error", "is_sent"), [(e.KeyDisabled, True), (e.Unavailable, False)])
def test_a_failed_last_report_is_sent_once_the_cluster_refuses_a_new_lease(error, is_sent) -> None:
    book = lease_book.LeaseBook()
    report = end_unreported_lease(book)
    book.refused(("keys/cards", (), 0), error("no lease"), 200.0)
    assert book.due(200.0) == [report] * is_sent


def test_a_long_outage_leaves_few_reports_with_every_use() -> None:
    book = lease_book.LeaseBook()
    book.add(lease_book.Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 3_600.0, 1_800.0))
    in_flight = []
    for now in range(3_600):
        if due := book.due(float(now)):
            for report in in_flight:  # Each fails only after the next has begun.
                book.not_reported(*report)
            in_flight = due
        assert book.use("keys/cards", (), 0, float(now))
    reports = in_flight + book.clear()
    assert len(reports) == 3
    assert sum(uses.encrypted for _, uses in reports) == 3_600


@pytest.mark.usefixtures("time_to_report")
def test_a_report_whose_response_is_lost_can_be_counted_once(server, kms, monkeypatch) -> None:
    kms.update_key("cards", max_staleness=timedelta(hours=1))
    with server.client("ledger") as other:
        cards = other.leased_key("cards")
        for _ in range(10):
            cards.encrypt(b"x")
        [report] = lease_book._collect_uses(cards._leases._list_leases())
        send = other.batch
        with monkeypatch.context() as patch:
            patch.setattr(other, "batch", lambda items, **_: [e.Unavailable("lost") for _ in send(items)])
            cards._renew([report], time.monotonic())
        for _ in range(5):
            cards.encrypt(b"x")
    records = [r for r in kms.query_audit(AuditChain.CALLS) if r.method == "CryptoService/LeaseKey"]
    assert [r.encrypted for r in records] == [1, 9, 9, 5]
    assert sum({r.request_id: r.encrypted for r in records}.values()) == 15


def test_evicted_leases_report_soon_also_after_a_failed_report(monkeypatch) -> None:
    monkeypatch.setattr(lease_book, "SENT_AT_ONCE", 1)
    monkeypatch.setattr(lease_book, "MAX_LEASES", 2)
    book = lease_book.LeaseBook()
    end_unreported_lease(book)
    for name in ("keys/a", "keys/b", "keys/c"):
        book.add(lease_book.Lease(name, (), 1, Grade.PQC, Cipher(bytes(32)), 1, 360.0, 330.0))
        assert book.use(name, (), 0, 300.0)
    assert [lease.name for lease, _ in book.due(301.0)] == ["keys/cards", "keys/a"]


@pytest.mark.usefixtures("time_to_report")
def test_uses_are_audited_in_sum(server: MemoryServer, kms: Client) -> None:
    with server.client("ledger") as other:
        cards = other.leased_key("cards")
        sealed = [cards.encrypt(b"x") for _ in range(30)]
        cards.decrypt(sealed[0])
    with server.client("auditor") as auditor:
        records = [r for r in auditor.query_audit(AuditChain.CALLS) if r.method == "CryptoService/LeaseKey"]
    assert {r.resource for r in records} == {"keys/cards"}
    assert [(r.encrypted, r.decrypted) for r in records] == [(1, 0), (29, 1)]


@pytest.mark.usefixtures("time_to_report")
def test_nobody_waits_for_a_renewal_and_no_use_is_lost_if_it_fails(
    server: MemoryServer, kms: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_book, "RENEW_SHARE", 0.0)
    begun, end = threading.Event(), threading.Event()

    def hangs(*_: object, **__: object) -> list[e.QkmsError]:
        begun.set()
        end.wait()
        return [e.Unavailable("no answer")]

    with server.client("ledger") as other:
        cards = other.leased_key("cards")
        with monkeypatch.context() as during:
            during.setattr(other, "batch", hangs)
            for _ in range(3):
                cards.encrypt(b"x")
            assert begun.wait(patient(10))
            cards.encrypt(b"x")
            end.set()
            other._wait_for_background(patient(10))
    with server.client("auditor") as auditor:
        records = [r for r in auditor.query_audit(AuditChain.CALLS) if r.method == "CryptoService/LeaseKey"]
    assert [r.encrypted for r in records] == [1, 1, 2]


@pytest.mark.usefixtures("time_to_report")
async def test_nobody_waits_for_a_renewal_with_asyncio(
    server: MemoryServer, kms: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_book, "RENEW_SHARE", 0.0)
    end = asyncio.Event()

    async def hangs(*_: object, **__: object) -> list[e.QkmsError]:
        await end.wait()
        return [e.Unavailable("no answer")]

    async with AsyncClient(server.client("ledger").profile) as other:
        cards = other.leased_key("cards")
        with monkeypatch.context() as during:
            during.setattr(other, "batch", hangs)
            for _ in range(3):
                await cards.encrypt(b"x")
            end.set()
            await other._wait_for_background(patient(10))
    records = [r for r in kms.query_audit(AuditChain.CALLS) if r.method == "CryptoService/LeaseKey"]
    assert [r.encrypted for r in records] == [1, 1, 1]


@pytest.mark.parametrize("change", ["compromised", "context required"])
def test_a_service_that_may_only_decrypt_does_not_encrypt(
    kms: Client, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """The primary version can be leased to decrypt while it must not encrypt, or not with this context."""
    monkeypatch.setattr(lease_book, "RENEW_SHARE", 0.0)
    kms.update_key("cards", allow_compromised_decrypt=True)
    cards = kms.leased_key("cards")
    sealed = cards.encrypt(b"x")
    if change == "compromised":
        kms.compromise_version("cards", 1, reason="a copy was found")
    else:
        kms.update_key("cards", required_context=["tenant"])
    cards.decrypt(sealed)
    cards.decrypt(sealed)  # begins a renewal
    kms._wait_for_background(patient(10))
    refused = e.VersionCompromised if change == "compromised" else e.InvalidField
    with pytest.raises(refused):
        cards.encrypt(b"x")
    with Client(kms.profile) as restarted:
        cards = restarted.leased_key("cards")
        assert cards.decrypt(sealed).plaintext == b"x"
        with pytest.raises(refused):
            cards.encrypt(b"x")


def test_a_leased_key_says_what_to_pass_to_another_process(kms):
    with pytest.raises(TypeError, match=r"pass the client or its profile, and call leased_key\('keys/cards'\)"):
        pickle.dumps(kms.leased_key("cards"))
