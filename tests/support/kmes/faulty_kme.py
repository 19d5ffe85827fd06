"""A faulty KME for tests: a proxy in front of a real KME that alters its answers on request.

    python tests/support/kmes/faulty_kme.py --config FILE

It shows the real KME's certificate to the node, which therefore accepts it, and forwards requests with the
node's certificate. Anyone with a certificate of the CA can change the deviation with
PUT /deviation {"deviation": NAME}. It alters keys in answers of ETSI GS QKD 014 and of SKIP. With certificates of
another CA it acts as a KME of another vendor. Only a test tool may hold the private keys of both a KME and a node.
"""

import asyncio
import base64
import ssl
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from aiohttp import ClientSession, web

from qkms_qkd.http.identity import sae_id
from qkms_qkd.serving.web import peer_certificate

DEVIATIONS = (
    "none",
    "wrong_length",
    "wrong_key",
    "redeliver",
    "html",
    "error_500",
    "silence",
    "hang_up",
    "terse",
    "only_master",
    "slow_keys",
)
SLOW_KEY_S = 1.3


@dataclass(frozen=True)
class Settings:
    """`listen`: host:port; `upstream`: the real KME's https URL; the others are PEM paths for both sides.

    `upstream_ca`: the real KME's CA, if it differs. `sae_serial`: the serial number, in upper-case hexadecimal
    digits, of the only accepted client certificate; all others get 401. `ciphers`: the only accepted ciphers, of
    TLS 1.2, in OpenSSL's notation.
    """

    listen: str
    upstream: str
    ca: str
    certificate: str
    private_key: str
    node_certificate: str
    node_private_key: str
    deviation: str = "none"
    upstream_ca: str = ""
    sae_serial: str = ""
    ciphers: str = ""


class FaultyKme:
    """The proxy's two handlers and its current deviation."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._deviation = _known(settings.deviation)
        # The last delivery for each path, for redelivery.
        self._delivered: dict[str, list[dict[str, Any]]] = {}
        self._upstream_tls = ssl.create_default_context(cafile=settings.upstream_ca or settings.ca)
        self._upstream_tls.load_cert_chain(settings.node_certificate, settings.node_private_key)

    def application(self) -> web.Application:
        """The application with its routes."""
        routes = web.Application()
        routes.router.add_put("/deviation", self.change)
        routes.router.add_route("*", "/{path:.*}", self.answer)
        return routes

    async def change(self, request: web.Request) -> web.Response:
        """Changes the deviation."""
        try:
            self._deviation = _known(str((await request.json())["deviation"]))
        except (ValueError, KeyError, TypeError) as error:
            return web.json_response({"message": f"deviation: {error}"}, status=400)
        return web.json_response({"deviation": self._deviation})

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Returns the real KME's answer, altered by the deviation."""
        if self._settings.sae_serial not in ("", sae_id(peer_certificate(request), "serial")):
            return web.Response(status=401)
        match self._deviation:
            case "html":
                page = "<html><body><h1>It works!</h1></body></html>"
                return web.Response(text=page, content_type="text/html")
            case "error_500":
                return web.json_response({"detail": "internal error"}, status=500)
            case "only_master" if "/dec_keys" in request.path or "/key/" in request.path:
                return web.json_response({"message": "this SAE is the master"}, status=401)
            case "silence":
                await asyncio.Event().wait()
            case "hang_up":
                if request.transport is not None:
                    request.transport.abort()
        status, body = await self._ask_upstream(request)
        if self._deviation == "slow_keys" and ("keys" in body or "keyId" in body):
            await asyncio.sleep(SLOW_KEY_S)
        if self._deviation == "terse" and "stored_key_count" in body:
            body = TERSE
        if status == 200 and isinstance(body.get("keys"), list):
            body["keys"] = self._altered(request.path, body["keys"])
        elif status == 200 and "keyId" in body:
            [body] = self._altered(request.path, [body])
        return web.json_response(body, status=status)

    async def _ask_upstream(self, request: web.Request) -> tuple[int, dict[str, Any]]:
        url = f"{self._settings.upstream}{request.path_qs}"
        data = await request.read()
        headers = {"Content-Type": "application/json"} if data else {}
        async with (
            ClientSession() as session,
            session.request(
                request.method, url, data=data or None, headers=headers, ssl=self._upstream_tls
            ) as answer,
        ):
            return answer.status, await answer.json(content_type=None) or {}

    def _altered(self, path: str, keys: list[dict[str, Any]]) -> list[dict[str, Any]]:
        if self._deviation == "redeliver":
            return self._delivered.setdefault(path, keys)
        self._delivered[path] = keys
        change = ALTERATIONS.get(self._deviation)
        return keys if change is None else [_with_key(key, change) for key in keys]


def _with_key(key: dict[str, Any], change: Callable[[bytes], bytes]) -> dict[str, Any]:
    if "keyId" in key:
        return {**key, "key": change(bytes.fromhex(str(key["key"]))).hex()}
    material = base64.b64decode(str(key["key"]))
    return {**key, "key": base64.b64encode(change(material)).decode()}


TERSE: dict[str, Any] = {
    "source_KME_ID": 1,
    "target_KME_ID": 2,
    "key_size": 256,
    "stored_key_count": 0,
    "max_key_count": None,
    "max_key_per_request": 1,
}
"""The status of a KME that counts no keys before they are drawn, and uses numbers as names."""

ALTERATIONS: dict[str, Callable[[bytes], bytes]] = {
    "wrong_length": lambda key: key[:-1],
    "wrong_key": lambda key: bytes([key[0] ^ 1]) + key[1:],
}


def _known(deviation: str) -> str:
    if deviation not in DEVIATIONS:
        raise ValueError(f"{deviation!r} is not one of {', '.join(DEVIATIONS)}")
    return deviation


@click.command()
@click.option("--config", "path", required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path))
def main(path: Path) -> None:
    """Serves until SIGTERM or SIGINT."""
    settings = Settings(**tomllib.loads(path.read_text()))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(settings.certificate, settings.private_key)
    tls.load_verify_locations(settings.ca)
    tls.verify_mode = ssl.CERT_REQUIRED
    if settings.ciphers:
        tls.set_ciphers(settings.ciphers)
        tls.maximum_version = ssl.TLSVersion.TLSv1_2
    host, _, port = settings.listen.rpartition(":")
    web.run_app(
        FaultyKme(settings).application(), host=host, port=int(port), ssl_context=tls, shutdown_timeout=0.5
    )


if __name__ == "__main__":
    main()
