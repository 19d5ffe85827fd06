"""Nothing in the place of a verification is true, unless the signature or MAC is valid."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from qkms_client import QkmsError, batch
from qkms_client import errors as e
from qkms_client.testing import MemoryServer

pytestmark = pytest.mark.node


@pytest.fixture(scope="module")
def server():
    with MemoryServer() as started:
        yield started


@pytest.fixture(scope="module")
def kms(server):
    with server.client("operator") as client:
        client.create_key("signs", algorithm="ED25519")
        client.create_key("macs", algorithm="HMAC_SHA256")
        yield client


@pytest.mark.parametrize("count", [1, 300])
@pytest.mark.parametrize(("verify", "key"), [(batch.verify, "signs"), (batch.verify_mac, "macs")])
def test_a_version_that_does_not_exist_verifies_nothing(kms, verify, key, count):
    results = kms.batch(verify(key, b"pay", bytes(64), version=9) for _ in range(count))
    assert all(isinstance(result, e.VersionNotFound) for result in results)
    assert not any(results)


def test_only_the_valid_signature_is_true(kms):
    key = kms.create_key("leaked", algorithm="ED25519")
    leaked = kms.sign(key, b"pay")
    kms.rotate_key(key, immediately=True)
    kms.compromise_version(key, 1, reason="leaked")
    valid = kms.sign(key, b"pay")
    results = kms.batch(
        [batch.verify(key, b"pay", valid), batch.verify(key, b"pay", leaked), batch.verify(key, b"no", valid)]
    )
    assert [bool(result) for result in results] == [True, False, False]


def test_the_error_of_another_call_stays_true(kms):
    failed, other = kms.batch([batch.verify("missing", b"", bytes(64), version=1), batch.encrypt("missing", b"")])
    assert not failed
    assert isinstance(other, QkmsError)
    assert other


def test_a_worker_of_a_thread_pool_can_raise_the_error(kms):
    def require_valid():
        (result,) = kms.batch([batch.verify("signs", b"pay", bytes(64), version=9)])
        raise result

    with ThreadPoolExecutor() as pool, pytest.raises(e.VersionNotFound):
        pool.submit(require_valid).result()


def test_an_item_that_was_never_sent_is_not_true():
    with pytest.raises(TypeError, match="not a result"):
        bool(batch.verify("signs", b"pay", bytes(64), version=1))


@pytest.mark.parametrize(("method", "key"), [("verify", "signs"), ("verify_mac", "macs")])
@pytest.mark.parametrize(
    ("version", "kind"), [(7, e.VersionNotFound), (None, ValueError), (2**40, ValueError), ("7", TypeError)]
)
async def test_whatever_a_sender_makes_a_verification_raise_is_false(server, kms, method, key, version, kind):
    async with server.async_client("operator") as client:
        results = await asyncio.gather(
            getattr(client, method)(key, b"pay", bytes(64), version=version),
            asyncio.to_thread(getattr(kms, method), key, b"pay", bytes(64), version=version),
            return_exceptions=True,
        )
    assert all(isinstance(result, kind) and str(result) for result in results)
    assert not any(results)
    assert not any(pickle.loads(pickle.dumps(results)))  # noqa: S301
