"""A link is closed while requests to its KME are pending: each one ends with the error of a closed link."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from kmes.allow_all import AllowAll
from kmes.certificates import TestAuthority
from kmes.scripted_kme import scripted_kme
from qkms_dev.cluster.waits import patient
from qkms_qkd.errors import LinkError
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.link import Link
from qkms_qkd.links.factory import LinkOpener, LinkSource

STATUS = {"key_size": 256, "stored_key_count": 5}


@asynccontextmanager
async def hanging(authority: TestAuthority, asked: asyncio.Event) -> AsyncIterator[LinkSource]:
    """A KME that answers status requests but not requests for keys."""

    async def respond(request: web.Request) -> web.StreamResponse:
        if request.path.endswith("status"):
            return web.json_response(STATUS)
        asked.set()
        await asyncio.Event().wait()
        raise AssertionError

    async with scripted_kme(authority) as kme:
        kme.respond = respond
        leaf = authority.issue("node", "node-1")
        tls = TlsFiles(leaf.ca, leaf.certificate, leaf.private_key)
        url = f"https://127.0.0.1:{kme.port}"
        yield LinkSource("etsi014", f"kme-{kme.port}", url, tls, patient(30.0), None)


@pytest.mark.parametrize("kmes", [1, 2])
async def test_pending_requests_end_with_the_error_of_a_closed_link(authority: TestAuthority, kmes: int) -> None:
    asked = asyncio.Event()
    async with hanging(authority, asked) as one, hanging(authority, asked) as other:
        link: Link = LinkOpener([one, other][:kmes], 1.0).open("node-1", "node-2", AllowAll())
        await link.status()
        drawing = asyncio.create_task(link.draw())
        await asked.wait()
        asked.clear()
        collecting = asyncio.create_task(link.collect(["k"]))
        await asked.wait()
        await link.close()
        for request in (drawing, collecting, link.status()):
            with pytest.raises(LinkError) as caught:
                await request
            said = str(caught.value)
            assert said.count("the link is closed") == kmes
            assert "TLS" not in said
