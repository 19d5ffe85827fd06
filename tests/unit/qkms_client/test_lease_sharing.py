"""The tenants of one process share a client: their misses share calls, and their errors stay their own."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from qkms_client import AsyncClient, Client
from qkms_client import errors as e
from qkms_client.aio.flights import AsyncFlights
from qkms_client.flows.crypto import encryption as flows
from qkms_client.flows.crypto import lease_book
from qkms_client.sync.flights import Flights
from qkms_client.testing import MemoryServer
from qkms_client.transport.failures import lease_refusals
from qkms_client.transport.failures.lease_refusals import Refusals, Scope, classify
from qkms_client.transport.flow import Pause
from qkms_client.types.access import RateLimit, Rule
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.node, pytest.mark.slow]

ACME = {"tenant": "acme"}
OTHER = {"tenant": "other"}
USES = ("crypto.lease", "crypto.encrypt", "crypto.decrypt")
RULES = [
    Rule(("keys.*",), keys=("*",)),
    Rule(USES, keys=("key-*",)),
    Rule(USES, keys=("conditional", "limited"), context_keys=("tenant",)),
    Rule(USES, keys=("limited",), rate_limit=RateLimit(6_000, 100)),
]
NUMBERS = count()


@pytest.fixture(scope="module")
def server():
    with MemoryServer(RULES, timeout_s=patient(15)) as one:
        yield one


@pytest.fixture
def kms(server):
    with server.client("shop") as one:
        yield one


@pytest.fixture
def key(kms):
    return kms.create_key(f"key-{next(NUMBERS)}", allow_leases=True).name


@pytest.fixture
def sent(monkeypatch):
    """The names of the calls that leased keys make. A lease takes long enough for other callers to miss too."""
    names = []

    def record(name):
        flow = getattr(flows, name)

        def recording(*args):
            names.append(name)
            yield Pause(0.05 if name == "lease" else 0)
            return (yield from flow(*args))

        monkeypatch.setattr(flows, name, recording)

    for name in ("lease", "encrypt", "decrypt"):
        record(name)
    return names


def forge(ciphertext, version):
    return ciphertext[:1] + version.to_bytes(4, "big") + ciphertext[5:]


def assert_leased(leased, sent, context=OTHER):
    sent.clear()
    assert leased.decrypt(leased.encrypt(b"x", context=context), context=context).plaintext == b"x"
    assert sent == ["lease"]


def test_an_overlong_context_is_refused_without_a_call(kms, key, sent):
    leased = kms.leased_key(key)
    with pytest.raises(e.InvalidField, match="over 256 bytes"):
        leased.encrypt(b"x", context={"tenant": "x" * 257})
    assert sent == []
    assert_leased(leased, sent)


@pytest.mark.parametrize("staged", [False, True], ids=["unknown", "staged"])
def test_a_forged_version_does_not_bar_that_version_for_others(kms, key, sent, staged):
    leased = kms.leased_key(key)
    forged = forge(leased.encrypt(b"x", context=ACME).ciphertext, 2)
    if staged:
        kms.stage_version(key)
    sent.clear()
    for _ in range(2):
        with pytest.raises(e.VersionStaged if staged else e.VersionNotFound):
            leased.decrypt(forged, context=ACME)
    with pytest.raises(e.QkmsError):
        leased.decrypt(forged, context=OTHER)
    assert sent == ["lease", "decrypt", "decrypt", "lease", "decrypt"]
    assert_leased(leased, sent)


def test_a_disabled_version_bars_only_itself(kms, key, sent):
    old = kms.encrypt(key, b"x", context=ACME)
    kms.rotate_key(key)
    kms.disable_version(key, 1)
    sent.clear()
    for context in (ACME, OTHER):
        with pytest.raises(e.VersionDisabled):
            kms.leased_key(key).decrypt(old, context=context)
    assert sent == ["lease", "decrypt", "decrypt"]
    assert_leased(kms.leased_key(key), sent)


@pytest.mark.parametrize("name", ["conditional", "limited", "key-required"])
def test_a_context_without_a_needed_name_bars_only_contexts_like_it(kms, sent, name):
    kms.create_key(name, allow_leases=True, required_context=["tenant"] if name == "key-required" else [])
    leased = kms.leased_key(name)
    for row in "12":
        with suppress(e.PermissionDenied, e.InvalidField):
            leased.encrypt(b"x", context={"row": row})
    assert sent == ["lease", "encrypt", "encrypt"]
    assert_leased(leased, sent)


def test_leases_return_with_the_cluster(server, kms, key, sent, skipped_pauses):
    leased = kms.leased_key(key)
    forged = forge(kms.encrypt(key, b"x", context=ACME).ciphertext, 2)
    server.cut()
    try:
        with skipped_pauses(), pytest.raises(e.Retryable):
            leased.decrypt(forged, context=ACME)  # only a quorum can tell that a version does not exist
    finally:
        server.heal()
    kms.rotate_key(key)
    valid = kms.encrypt(key, b"x", context=ACME)
    sent.clear()
    assert leased.decrypt(valid, context=ACME).plaintext == b"x"
    assert sent == ["lease"]


def test_misses_do_not_each_wait_for_a_quorum_that_only_leases_need(kms, key, sent, monkeypatch):
    def refuse(*_):
        sent.append("lease")
        yield Pause(0)
        raise e.TooStale("older than half of the key's max_staleness")

    monkeypatch.setattr(flows, "lease", refuse)
    monkeypatch.setattr(lease_refusals, "STALE_S", patient(600))
    for context in (ACME, OTHER):
        kms.leased_key(key).encrypt(b"x", context=context)
    assert sent == ["lease", "encrypt", "encrypt"]


def test_bad_ciphertexts_push_out_no_lease_in_use(kms, key, sent, monkeypatch):
    monkeypatch.setattr(lease_book, "MAX_LEASES", 2)
    monkeypatch.setattr(lease_book, "MAX_UNPROVEN", 2)
    leased = kms.leased_key(key)
    read = kms.encrypt(key, b"x", context=OTHER)
    written = leased.encrypt(b"x", context=ACME)
    leased.decrypt(read, context=OTHER)
    for number in range(5):
        with pytest.raises(e.CiphertextRejected):
            leased.decrypt(written, context={"tenant": str(number)})
    sent.clear()
    leased.encrypt(b"x", context=ACME)
    leased.decrypt(read, context=OTHER)
    assert (sent, len(kms._leases._list_leases()), len(kms._leases._primary)) == ([], 4, 4)


def test_refusals_are_limited_in_number_and_time():
    refusals = Refusals()
    versions = range(2 * lease_refusals.MAX_REFUSALS)
    for version in versions:
        refusals.record(("keys/cards", (), version), e.VersionNotFound(""), 0.0)
    assert sum(refusals.bars(("keys/cards", (), each), 1.0) for each in versions) == lease_refusals.MAX_REFUSALS
    assert not refusals.bars(("keys/cards", (), versions[-1]), lease_refusals.BARRED_S)


def test_only_errors_about_the_key_bar_the_key():
    scopes = {reason: classify(kind("")) for reason, kind in e.BY_REASON.items()}
    about_key = {reason for reason, scope in scopes.items() if scope is Scope.KEY}
    assert about_key == {"KEY_NOT_FOUND", "KEY_DELETED", "KEY_DISABLED"}
    assert {scopes[each] for each in ("TOO_STALE", "RATE_LIMITED", "SEALED", "INTERNAL")} == {Scope.MOMENT}
    assert classify(e.QkmsError("", reason="OF_A_LATER_RELEASE")) is Scope.INPUT


@pytest.mark.parametrize("allowed", [True, False], ids=["granted", "refused"])
async def test_concurrent_misses_make_one_call(kms, key, sent, kind, allowed):
    kms.update_key(key, allow_leases=allowed)
    if kind == "Client":
        with Client(kms.profile) as client, ThreadPoolExecutor(50) as pool:
            list(pool.map(lambda _: client.leased_key(key).encrypt(b"x", context=ACME), range(50)))
    else:
        async with AsyncClient(kms.profile) as client:
            await asyncio.gather(*(client.leased_key(key).encrypt(b"x", context=ACME) for _ in range(50)))
    assert sent == ["lease", *["encrypt"] * (0 if allowed else 50)]


async def test_a_waiter_takes_over_from_a_cancelled_caller(kms, key, sent):
    async with AsyncClient(replace(kms.profile, timeout_s=patient(600))) as client:
        first, *others = (asyncio.create_task(client.leased_key(key).encrypt(b"x")) for _ in range(10))
        await asyncio.sleep(0)
        first.cancel()
        others.pop().cancel()
        assert [each.version for each in await asyncio.gather(*others)] == [1] * 8
    assert sent == ["lease", "lease"]


async def test_a_waiting_task_keeps_its_own_deadline():
    flights = AsyncFlights()
    first = asyncio.create_task(flights.share("k", lambda _: asyncio.Event().wait(), time.monotonic() + 600))
    await asyncio.sleep(0)
    await flights.share("k", pytest.fail, time.monotonic() + 0.01)
    assert first.cancel()


def test_a_waiting_thread_keeps_its_own_deadline_and_takes_over_after_a_failure():
    flights = Flights()
    begun = threading.Event()
    end = threading.Event()
    done = []

    def fail(_):
        begun.set()
        end.wait()
        raise OSError

    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(flights.share, "k", fail, time.monotonic() + 600)
        begun.wait()
        second = pool.submit(flights.share, "k", done.append, time.monotonic() + 600)
        flights.share("k", done.append, time.monotonic() + 0.05)
        early = len(done)
        end.set()
    assert (early, type(first.exception()), second.result(), len(done)) == (0, OSError, None, 1)


def test_a_barred_key_is_not_asked_for_in_any_context():
    book = lease_book.LeaseBook()
    slot = ("keys/a", (("tenant", "1"),), 0)
    book.bar("keys/a", 0.0)
    assert (book.barred("keys/a", 1.0), book.barred("keys/b", 1.0)) == (True, False)
    assert not book.should_ask(slot, 1.0)
    assert book.should_ask(slot, lease_book.BARRED_S)
