"""The faulty KME, as a real process in front of a small correct one: forwards unchanged unless told otherwise."""

import asyncio
import base64
import itertools
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest
import tomli_w
from aiohttp import web

from kmes import faulty_kme
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
KEY = bytes(range(32))


class Faulty:
    """The process, and a client with the node's certificate."""

    def __init__(self, process: Process, client: httpx.AsyncClient) -> None:
        self.process = process
        self.client = client

    async def deviate(self, deviation: str) -> int:
        return (await self.client.put("/deviation", json={"deviation": deviation})).status_code

    async def key(self) -> bytes:
        return base64.b64decode((await self.delivery())["key"])

    async def delivery(self) -> dict[str, str]:
        answer = await self.client.post("/api/v1/keys/node-2/enc_keys", json={"number": 1})
        key: dict[str, str] = answer.json()["keys"][0]
        return key


@asynccontextmanager
async def honest_kme(kme: Material, port: int) -> AsyncIterator[None]:
    async def enc_keys(request: web.Request) -> web.Response:
        peer = request.get_extra_info("peercert")
        assert request.path == "/api/v1/keys/node-2/enc_keys"
        assert await request.json() == {"number": 1}
        assert ("URI", "spiffe://qkms.dev/node/node-1") in peer["subjectAltName"]
        number = next(numbers)
        return web.json_response({"keys": [{"key_ID": str(number), "key": base64.b64encode(KEY).decode()}]})

    numbers = itertools.count(1)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(kme.ca))
    tls.load_cert_chain(kme.certificate, kme.private_key)
    tls.verify_mode = ssl.CERT_REQUIRED
    routes = web.Application()
    routes.router.add_post("/{path:.*}", enc_keys)
    runner = web.AppRunner(routes)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port, ssl_context=tls).start()
    yield
    await runner.cleanup()


@pytest.fixture
async def faulty(tmp_path: Path) -> AsyncIterator[Faulty]:
    authority = DevelopmentPki(tmp_path / "pki")
    kme, node = authority.issue(Identity("kme", "kme-1")), authority.issue(Identity("node", "node-1"))
    front, back = free_ports(2)
    config = tmp_path / "faulty.toml"
    settings = {
        "listen": f"127.0.0.1:{front}",
        "upstream": f"https://127.0.0.1:{back}",
        **kme.table(),
        "node_certificate": str(node.certificate),
        "node_private_key": str(node.private_key),
    }
    config.write_text(tomli_w.dumps(settings))
    process = Process(
        "faulty-kme",
        [sys.executable, faulty_kme.__file__, "--config", str(config)],
        tmp_path / "faulty.log",
    )
    tls = ssl.create_default_context(cafile=str(node.ca))
    tls.load_cert_chain(node.certificate, node.private_key)
    async with (
        honest_kme(kme, back),
        httpx.AsyncClient(base_url=f"https://127.0.0.1:{front}", verify=tls, timeout=patient(10)) as client,
    ):
        process.start()
        try:
            await _listening(process, front)
            yield Faulty(process, client)
        finally:
            process.terminate()


async def _listening(process: Process, port: int) -> None:
    while True:
        process.require_running()
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            await asyncio.sleep(0.05)
        else:
            writer.close()
            return


async def test_it_forwards_unchanged_by_default(faulty: Faulty) -> None:
    assert await faulty.key() == KEY


async def test_it_deviates_as_told_until_reset(faulty: Faulty) -> None:
    await faulty.deviate("wrong_length")
    assert await faulty.key() == KEY[:-1]
    await faulty.deviate("wrong_key")
    wrong = await faulty.key()
    assert len(wrong) == 32
    assert wrong != KEY
    await faulty.deviate("html")
    page = await faulty.client.get("/api/v1/keys/node-2/status")
    assert (page.status_code, page.headers["content-type"]) == (200, "text/html; charset=utf-8")
    await faulty.deviate("error_500")
    assert (await faulty.client.get("/api/v1/keys/node-2/status")).status_code == 500
    await faulty.deviate("hang_up")
    with pytest.raises(httpx.RemoteProtocolError):
        await faulty.client.get("/api/v1/keys/node-2/status")
    await faulty.deviate("silence")
    with pytest.raises(httpx.ReadTimeout):
        await faulty.client.get("/api/v1/keys/node-2/status", timeout=httpx.Timeout(patient(10), read=0.3))
    await faulty.deviate("none")
    assert await faulty.key() == KEY


async def test_it_delivers_a_key_again(faulty: Faulty) -> None:
    assert [(await faulty.delivery())["key_ID"] for _ in range(2)] == ["1", "2"]
    await faulty.deviate("redeliver")
    assert [(await faulty.delivery())["key_ID"] for _ in range(2)] == ["2", "2"]
    await faulty.deviate("none")
    assert (await faulty.delivery())["key_ID"] == "5"


async def test_an_unknown_deviation_is_refused(faulty: Faulty) -> None:
    assert await faulty.deviate("telepathy") == 400
    assert await faulty.key() == KEY
