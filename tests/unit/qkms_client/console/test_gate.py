"""Nobody but the browser with the one-time link reaches the console."""

from urllib.parse import urlsplit

import httpx
import pytest

from qkms_client.console import server
from qkms_client.console.gate import Gate

HOST = "127.0.0.1:8123"


async def pages(scope, receive, send):
    """The application behind the gate."""
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"keys"})


@pytest.fixture
def gate():
    return Gate(pages, HOST)


def browser(gate, host=HOST):
    return httpx.AsyncClient(transport=httpx.ASGITransport(gate), base_url=f"http://{host}")


async def test_the_link_opens_the_console_for_one_browser(gate):
    async with browser(gate) as mine, browser(gate) as another:
        assert (await mine.get("/")).status_code == 403
        entered = await mine.get(gate.link)
        assert (entered.status_code, entered.headers["location"]) == (303, "/")
        shown = await mine.get("/keys")
        assert (shown.status_code, shown.text) == (200, "keys")
        assert "frame-ancestors 'none'" in shown.headers["content-security-policy"]
        again = await mine.get(gate.link)
        assert (again.status_code, again.headers["location"]) == (303, "/")
        assert (await another.get(gate.link)).status_code == 403
        assert (await another.get("/keys")).status_code == 403


async def test_a_wrong_key_does_not_use_up_the_link(gate):
    async with browser(gate) as mine:
        assert (await mine.get("/enter?key=guess")).status_code == 403
        assert (await mine.get("/enter")).status_code == 403
        assert (await mine.get(gate.link)).status_code == 303


async def test_a_foreign_name_for_this_address_is_refused(gate):
    async with browser(gate, "attacker.example:8123") as rebound:
        assert (await rebound.get(urlsplit(gate.link).path)).status_code == 421


@pytest.mark.parametrize(
    ("origin", "opened"), [(f"http://{HOST}", True), ("http://attacker.example", False), ("", False)]
)
async def test_websockets_need_the_origin_and_the_cookie(gate, origin, opened):
    async with browser(gate) as mine:
        await mine.get(gate.link)
        cookie = "; ".join(f"{name}={value}" for name, value in mine.cookies.items())
    for sent, accepted in ((cookie, opened), ("", False)):
        headers = [(b"host", HOST.encode()), (b"origin", origin.encode()), (b"cookie", sent.encode())]
        answers = []

        async def receive():
            return {"type": "websocket.connect"}

        async def send(event, answers=answers):
            answers.append(event["type"])

        await gate({"type": "websocket", "path": "/socket", "headers": headers}, receive, send)
        assert ("websocket.close" not in answers) is accepted


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("GET", {"sec-fetch-site": "same-origin"}, 200),
        ("POST", {"origin": f"http://{HOST}"}, 200),
        ("GET", {"origin": "http://127.0.0.1:9000"}, 403),
        ("POST", {"origin": "http://127.0.0.1:9000"}, 403),
        ("POST", {"origin": "null"}, 403),
        ("POST", {}, 403),
        ("GET", {"sec-fetch-site": "same-site"}, 403),
        ("GET", {}, 403),
    ],
)
async def test_polling_needs_the_origin_too(gate, method, headers, status):
    async with browser(gate) as mine:
        await mine.get(gate.link)
        response = await mine.request(method, "/_nicegui_ws/socket.io/?transport=polling", headers=headers)
        assert response.status_code == status


async def test_the_console_listens_on_loopback(monkeypatch):
    def refuse(address):
        raise OSError(f"asked for {address[0]}")

    monkeypatch.setattr(server.socket, "create_server", refuse)
    with pytest.raises(OSError, match=r"asked for 127\.0\.0\.1$"):
        await server.serve(None, 0, False, print)
