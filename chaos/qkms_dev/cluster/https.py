"""Blocking HTTPS requests on qkms's own TLS: Python's `ssl` has ML-DSA certificates only with OpenSSL 3.5."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx

from qkms.pki.development import Material
from qkms_qkd.http.tls import TlsFiles, client_context


def request(caller: Material, method: str, url: str, timeout_s: float, json: object = None) -> httpx.Response:
    """Sends one request on a connection of its own. Raises httpx.HTTPError."""
    context = client_context(TlsFiles(caller.ca, caller.certificate, caller.private_key))

    async def send() -> httpx.Response:
        async with httpx.AsyncClient(verify=context, timeout=timeout_s, trust_env=False) as http:
            return await http.request(method, url, json=json)

    # Only the async client can use this context, and the caller's thread may already run an event loop.
    with ThreadPoolExecutor(max_workers=1) as thread:
        return thread.submit(asyncio.run, send()).result()
