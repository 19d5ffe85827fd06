"""Admits only the browser that opened the console's one-time link.

Other programs of this machine can reach the port, and so can every web page that its user visits. So each request
needs the cookie that the link brings, and the correct Host, which a name that was rebound to loopback does not
have. A page on another port of this machine is sent the cookie too, so no request may have a foreign Origin, and
WebSockets and their fallback, polling, must prove the console's own.
"""

import hmac
import secrets
from collections.abc import Awaitable, Callable, MutableMapping
from http.cookies import CookieError, SimpleCookie
from typing import Any
from urllib.parse import parse_qs

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]

ENTRANCE = "/enter"
SOCKET = "/_nicegui_ws"
POLICY = (
    "default-src 'self' data: blob:; script-src 'self' 'unsafe-inline' 'unsafe-eval'; "
    "style-src 'self' 'unsafe-inline'; connect-src 'self'; frame-ancestors 'none'; form-action 'none'"
)


class Gate:
    """Wraps the application that serves `host`, such as 127.0.0.1:8123."""

    def __init__(self, app: App, host: str) -> None:
        self._app = app
        self._hosts = {host, host.replace("127.0.0.1", "localhost")}
        self._origins = {f"http://{name}" for name in self._hosts}
        self._cookie_name = f"qkms-console-{host.rpartition(':')[2]}"  # browsers share cookies between ports
        self._cookie = secrets.token_urlsafe(32)
        self._key: str | None = secrets.token_urlsafe(32)
        self.link = f"http://{host}{ENTRANCE}?key={self._key}"

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves an ASGI event."""
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}
        if scope["type"] == "websocket":
            if self._is_known(headers) and headers.get("origin") in self._origins:
                await self._app(scope, receive, send)
            else:
                await receive()
                await send({"type": "websocket.close", "code": 1008})
        elif headers.get("host") not in self._hosts:
            await _respond(send, 421, "This address does not belong to the console.")
        elif self._is_foreign(scope, headers):
            await _respond(send, 403, "Only the console's own pages may call it.")
        elif scope["path"] == ENTRANCE and self._is_known(headers):
            await _respond(send, 303, "", ("location", "/"))
        elif scope["path"] == ENTRANCE:
            await self._enter(scope, send)
        elif self._is_known(headers):
            await self._app(scope, receive, _guarded(send))
        else:
            await _respond(send, 403, "Open the console with the link that `qkms console` printed.")

    async def _enter(self, scope: Scope, send: Send) -> None:
        given = parse_qs(scope["query_string"].decode("latin-1")).get("key", [""])[0]
        if self._key is None or not hmac.compare_digest(given.encode(), self._key.encode()):
            await _respond(send, 403, "This link was already used or is wrong. Start `qkms console` again.")
            return
        self._key = None
        cookie = f"{self._cookie_name}={self._cookie}; HttpOnly; SameSite=Strict; Path=/"
        await _respond(send, 303, "", ("location", "/"), ("set-cookie", cookie))

    def _is_foreign(self, scope: Scope, headers: MutableMapping[str, str]) -> bool:
        if "origin" in headers:
            return headers["origin"] not in self._origins
        if scope["method"] not in ("GET", "HEAD"):
            return True
        # Browsers send no Origin with a page's own GET, but neither with a foreign page's script or image.
        return scope["path"].startswith(SOCKET) and headers.get("sec-fetch-site") != "same-origin"

    def _is_known(self, headers: MutableMapping[str, str]) -> bool:
        try:
            sent = SimpleCookie(headers.get("cookie", "")).get(self._cookie_name)
        except CookieError:
            return False
        return sent is not None and hmac.compare_digest(sent.value.encode(), self._cookie.encode())


def _guarded(send: Send) -> Send:
    async def with_policy(event: MutableMapping[str, Any]) -> None:
        if event["type"] == "http.response.start":
            more = ((b"content-security-policy", POLICY.encode()), (b"referrer-policy", b"no-referrer"))
            event = {**event, "headers": [*event.get("headers", ()), *more]}
        await send(event)

    return with_policy


async def _respond(send: Send, status: int, text: str, *headers: tuple[str, str]) -> None:
    pairs = [("content-type", "text/plain; charset=utf-8"), ("cache-control", "no-store"), *headers]
    encoded = [(name.encode(), value.encode()) for name, value in pairs]
    await send({"type": "http.response.start", "status": status, "headers": encoded})
    await send({"type": "http.response.body", "body": text.encode()})
