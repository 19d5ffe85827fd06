"""A KME of another vendor over real TLS, with certificate, ciphers and answers chosen by the test."""

import json
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web

from kmes.vendor_pki import Pair, Vendor
from qkms_dev.cluster.waits import patient
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.identity import sae_id
from qkms_qkd.serving.web import peer_certificate

STATUS = {"key_size": 256, "stored_key_count": 5, "max_key_count": 10, "max_key_per_request": 1}
Answer = Callable[[str, Any], tuple[int, object]]
"""Maps the last part of the path and the request's JSON to a status code and JSON."""
Serials = list[str | None]


def well(operation: str, asked: Any) -> tuple[int, object]:
    """Answers status requests, the only ones sent."""
    return 200, STATUS


@asynccontextmanager
async def listening(
    vendor: Vendor, device: Pair, answer: Answer = well, ciphers: str = "", seen: Serials | None = None
) -> AsyncIterator[int]:
    """Yields the port of a KME that accepts SAEs of its vendor's CA.

    `ciphers`: the only accepted ones, of TLS 1.2.

    `seen`: receives the serial number of each caller.
    """

    async def respond(request: web.Request) -> web.Response:
        if seen is not None:
            seen.append(sae_id(peer_certificate(request), "serial"))
        text = await request.text()
        status, body = answer(request.path.rpartition("/")[2], json.loads(text) if text else None)
        return web.json_response(body, status=status)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if ciphers:
        context.set_ciphers(ciphers)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(device.certificate, device.private_key)
    context.load_verify_locations(vendor.ca)
    context.verify_mode = ssl.CERT_REQUIRED
    application = web.Application()
    application.router.add_route("*", "/{path:.*}", respond)
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context)
    await site.start()
    try:
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


def link_to(port: int, ca: Path, sae: Pair, kme_identity: str | None = None, **options: bool) -> Etsi014Link:
    """Opens a link to the KME; the caller closes it."""
    return Etsi014Link(
        kme_id="kme-x",
        url=f"https://127.0.0.1:{port}",
        local_sae="node-1",
        peer_sae="node-2",
        ca=ca,
        certificate=sae.certificate,
        private_key=sae.private_key,
        timeout_s=patient(10.0),
        kme_identity=kme_identity,
        **options,
    )
