"""The keys of an issuer on loopback: discovery, rotation, outages, and what is never fetched."""

import asyncio
import os
import time

import pytest
from prometheus_client import generate_latest

from basics.eventually import eventually
from basics.grpc_errors import refusal
from foreign_keys.issuers import DISCOVERY, Issuer, issuer_server, login_node
from qkms_dev.cluster.waits import patient
from qkms_node.service.logins import fetching, issuer_keys
from qkms_node.service.logins.fetching import FetchFailed, fetch_keys

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
async def server(tmp_path):
    async with issuer_server(tmp_path) as started:
        yield started


@pytest.fixture
async def at(tmp_path, server):
    async with login_node(tmp_path) as started:
        await started.admin.create_issuer("ci", **server.settings())
        await eventually(lambda: [view.fetched_ms for view in keys_of(started).list_views() if view.fetched_ms])
        await eventually(lambda: not keys_of(started)._tasks)  # only then is the next fetch scheduled
        yield started


def keys_of(at):
    return at.node.node._background.issuer_keys


def pass_time(at, seconds):
    keys = keys_of(at)
    keys._now_s = lambda: time.monotonic() + seconds
    keys._now_ms = lambda: int((time.time() + seconds) * 1000)


async def reason_of(call):
    return (await refusal(call))[1].reason


async def test_keys_are_fetched_ahead_and_once_for_a_new_key(at, server):
    await at.log_in(server.issuers[0].token())
    assert server.requests == [DISCOVERY, "/keys"]
    server.issuers.append(new := Issuer(server.url))
    await asyncio.gather(*(at.log_in(new.token()) for _ in range(10)))
    assert server.requests == [DISCOVERY, "/keys"] * 2


async def test_unknown_keys_cause_few_fetches_and_none_at_their_own_address(at, server):
    stranger = Issuer(server.url)
    header = {"jku": f"{server.url}/other", "x5u": f"{server.url}/other"}
    reasons = [await reason_of(at.log_in(stranger.token(header))) for _ in range(5)]
    assert reasons == ["LOGIN_REFUSED"] * 2 + ["ISSUER_UNAVAILABLE"] * 3
    assert server.requests == [DISCOVERY, "/keys"] * issuer_keys.FETCHES
    await at.log_in(server.issuers[0].token())

    server.issuers.append(stranger)
    pass_time(at, issuer_keys.WINDOW_S)
    await at.log_in(stranger.token())


@pytest.mark.parametrize("successors", [0, 1])
async def test_withdrawn_key_stops_working(at, server, successors):
    old = server.issuers[0]
    server.issuers = [Issuer(server.url) for _ in range(successors)]
    await at.log_in(old.token())
    pass_time(at, issuer_keys.REFRESH_S)
    await eventually(lambda: len(server.requests) == 4 and not keys_of(at)._tasks)
    assert await reason_of(at.log_in(old.token())) == "LOGIN_REFUSED"
    assert bool(keys_of(at).list_warnings()) == (not successors)


async def test_revoking_logins_or_changing_the_address_drops_the_keys(at, server):
    old = server.issuers[0]
    server.issuers = [Issuer(server.url)]
    await at.admin.update_issuer("ci", revoke_logins=True)
    assert await reason_of(at.log_in(old.token())) == "LOGIN_REFUSED"

    server.responses[DISCOVERY] = 503, {}
    await at.admin.update_issuer("ci", description="keeps the keys")
    await at.log_in(server.issuers[0].token())
    await at.admin.update_issuer("ci", jwks_url=f"{server.url}/missing")
    assert await reason_of(at.log_in(server.issuers[0].token())) == "ISSUER_UNAVAILABLE"
    await eventually(lambda: not list((at.node.config.node.data_dir / issuer_keys.FOLDER).iterdir()))


async def test_last_keys_serve_for_a_day_also_after_a_restart(at, server, tmp_path):
    await eventually(lambda: not keys_of(at)._tasks)
    ledger = at.node.ledger()
    await at.node.stop()
    server.responses[DISCOVERY] = 503, {}
    async with login_node(tmp_path, ledger=ledger) as again:
        await again.log_in(server.issuers[0].token())
        await eventually(keys_of(again).list_warnings)
        [warning] = [each for each in (await again.admin.status()).warnings if "issuers/ci" in each]
        assert "serve until" in warning
        assert "status 503" in warning
        assert b'qkms_issuer_fetch_fails{issuer="ci"} 1.0' in generate_latest(
            again.node.node.base.metrics.registry
        )

        pass_time(again, issuer_keys.MAX_AGE_MS / 1000)
        _, info, message = await refusal(again.log_in(server.issuers[0].token()))
        assert (info.reason, server.url in message) == ("ISSUER_UNAVAILABLE", False)
        assert "its logins fail" in keys_of(again).list_warnings()[0]

        server.responses.clear()
        pass_time(again, issuer_keys.MAX_AGE_MS / 1000 + issuer_keys.RETRY_S)
        await eventually(lambda: not keys_of(again).list_warnings())
        await again.log_in(server.issuers[0].token())


async def test_saved_keys_that_cannot_be_replaced_do_not_serve(at, server, tmp_path, monkeypatch):
    folder = at.node.config.node.data_dir / issuer_keys.FOLDER
    ledger = at.node.ledger()
    await at.node.stop()
    assert list(folder.iterdir())
    server.responses[DISCOVERY] = 503, {}
    access = os.access  # no mode makes a folder read-only for root
    monkeypatch.setattr(os, "access", lambda path, *more, **named: path != folder and access(path, *more, **named))
    async with login_node(tmp_path, ledger=ledger) as again:
        assert await reason_of(again.log_in(server.issuers[0].token())) == "ISSUER_UNAVAILABLE"


async def test_issuers_with_one_url_depend_only_on_their_own_keys(at, server, monkeypatch):
    monkeypatch.setattr(fetching, "TIMEOUT_S", patient(600))
    server.responses["/hangs"] = None
    await at.admin.create_issuer("other-cluster", **server.settings(jwks_url=f"{server.url}/hangs"))
    async with asyncio.timeout(patient(15)):
        assert (await at.log_in(server.issuers[0].token())).issuer_id == "ci"
    await at.admin.create_issuer("second-role", **server.settings())
    assert (await refusal(at.log_in(server.issuers[0].token())))[1].metadata["problem"] == "ambiguous"


async def test_issuers_that_hang_do_not_starve_the_others(at, server, monkeypatch):
    monkeypatch.setattr(issuer_keys, "MAX_AT_ONCE", 1)
    monkeypatch.setattr(issuer_keys, "RETRY_S", 0)
    monkeypatch.setattr(fetching, "TIMEOUT_S", 0.2)
    server.responses[DISCOVERY] = None
    pass_time(at, issuer_keys.REFRESH_S)
    await eventually(keys_of(at).list_warnings)
    await at.admin.create_issuer("later", **server.settings(jwks_url=f"{server.url}/later"))
    await eventually(lambda: "/later" in server.requests or server.requests.count(DISCOVERY) > 10)
    assert "/later" in server.requests


async def test_fetch_refuses_what_it_cannot_trust(server, monkeypatch):
    async def fail(responses, ca=server.ca):
        server.responses = responses
        with pytest.raises(FetchFailed) as caught:
            await fetch_keys(server.url, "", ca)
        return str(caught.value)

    plain = server.url.replace("https", "http") + "/keys"
    assert "check the issuer's ca" in await fail({}, "")
    assert "describes the issuer" in await fail(
        {DISCOVERY: (200, {"issuer": "x", "jwks_uri": server.url + "/keys"})}
    )
    assert "not an https" in await fail({DISCOVERY: (200, {"issuer": server.url, "jwks_uri": plain})})
    assert "not a discovery document" in await fail({DISCOVERY: (200, [])})
    assert "redirects are not followed" in await fail({DISCOVERY: (302, {})})
    assert "/keys" not in server.requests
    assert "static keys" in await fail({"/keys": (403, {})})
    assert "not a JSON Web Key Set" in await fail({"/keys": (200, "maintenance")})
    assert "the limit is 100" in await fail({"/keys": (200, {"keys": [server.issuers[0].jwk] * 101})})
    assert "more than" in await fail({"/keys": (200, "x" * fetching.MAX_BYTES)})
    monkeypatch.setattr(fetching, "TIMEOUT_S", 0.2)
    assert "did not respond" in await fail({"/keys": None})


async def test_fetch_uses_the_proxy_except_for_loopback(server, monkeypatch):
    requests = []

    async def refuse(reader, writer):
        requests.append(await reader.readline())
        writer.write(b"HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv("https_proxy", f"http://user:hunter2@127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        monkeypatch.setenv("no_proxy", ".direct.invalid,192.0.2.0/24")
        assert await fetch_keys(server.url, "", server.ca)
        with pytest.raises(FetchFailed, match="through the proxy") as caught:
            await fetch_keys("https://issuer.invalid", "", server.ca)
    assert requests == [b"CONNECT issuer.invalid:443 HTTP/1.1\r\n"]
    assert "hunter2" not in str(caught.value)
    assert fetching._find_proxy("https://issuer.direct.invalid/keys") is None
    assert fetching._find_proxy("https://192.0.2.7:6443/keys") is None
