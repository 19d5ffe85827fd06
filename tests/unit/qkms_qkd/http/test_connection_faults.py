"""The client with KMEs that give no answer: silent, dripping, closing, refusing, down, or not a KME at all."""

import asyncio
import socket
import ssl
from pathlib import Path

import pytest
from aiohttp import web

from kmes.certificates import TestAuthority
from kmes.scripted_kme import ScriptedKme, failure, link_as, link_to
from networks.forwarding import forwarding
from qkms_dev.cluster.ports import free_ports
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.connection_faults import diagnose
from qkms_qkd.http.tls import TlsFiles, TlsFilesError


async def test_silence_ends_at_the_timeout(kme: ScriptedKme, authority: TestAuthority) -> None:
    async def never(_: web.Request) -> web.StreamResponse:
        await asyncio.Event().wait()
        raise AssertionError

    kme.respond = never
    link = link_to(authority, kme.port, timeout_s=0.5)
    error = await failure(link.draw())
    await link.close()
    assert error.code == "KME_UNREACHABLE"
    assert "0.5 s" in error.message


async def test_a_dripping_response_ends_at_the_timeout(kme: ScriptedKme, authority: TestAuthority) -> None:
    async def drip(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        while True:
            await response.write(b" ")
            await asyncio.sleep(0.05)

    kme.respond = drip
    link = link_to(authority, kme.port, timeout_s=0.5)
    assert (await failure(link.draw())).code == "KME_UNREACHABLE"
    await link.close()


async def test_a_connection_closed_during_the_response(kme: ScriptedKme) -> None:
    async def hang_up(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    kme.respond = hang_up
    error = await failure(kme.link.draw())
    # The client sees either the end of the stream or a reset.
    assert error.code == ("KME_BAD_ANSWER" if "incomplete" in error.message else "KME_UNREACHABLE")


@pytest.mark.usefixtures("time_to_refuse")
async def test_a_refusal_over_a_slow_connection_is_not_reported_as_unreachable(
    kme: ScriptedKme, authority: TestAuthority, tmp_path: Path
) -> None:
    stranger = TestAuthority(tmp_path / "other").issue("node", "node-1", trusting=authority.ca)
    async with forwarding(lambda: kme.port, delay_s=0.3) as port:
        link = link_as(stranger, port)
        assert (await failure(link.draw())).code == "KME_UNAUTHORIZED"
        await link.close()


async def test_no_listener(authority: TestAuthority) -> None:
    [port] = free_ports(1)
    link = link_to(authority, port)
    error = await failure(link.draw())
    await link.close()
    assert error.code == "KME_UNREACHABLE"
    assert str(port) in error.message
    assert "Connection refused" in error.message


@pytest.mark.parametrize("greeting", [b"SSH-2.0-OpenSSH_9.2\r\n", b"HTTP/1.1 400 Bad Request\r\n\r\n", b""])
async def test_a_listener_without_tls(authority: TestAuthority, greeting: bytes) -> None:
    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(greeting)
        await writer.drain()
        writer.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with await asyncio.start_server(greet, sock=listener):
            link = link_to(authority, listener.getsockname()[1])
            assert (await failure(link.draw())).code in ("KME_UNAUTHORIZED", "KME_UNREACHABLE")
            await link.close()


@pytest.mark.parametrize("port", ["99999", "93o1"])
async def test_an_impossible_port_is_named(authority: TestAuthority, port: str) -> None:
    link = link_to(authority, port)
    error = await failure(link.status())
    await link.close()
    assert error.code == "KME_UNREACHABLE"
    assert port in error.message


async def test_a_wrong_name_is_reported_while_our_files_are_being_replaced(tmp_path: Path) -> None:
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "Hostname mismatch")
    error.verify_code = 62
    files = TlsFiles(*(tmp_path / name for name in ("ca.pem", "sae.pem", "sae.key")))
    fault = await diagnose(error, "https://127.0.0.1:1", ssl.create_default_context(), files)
    assert fault.code == "KME_UNAUTHORIZED"
    assert "set kme_identity" in fault.reason


async def test_a_missing_ca_file_is_named(tmp_path: Path, authority: TestAuthority) -> None:
    leaf = authority.issue("node", "node-1")
    with pytest.raises(TlsFilesError, match=r"absent\.pem"):
        Etsi014Link(
            kme_id="kme-x",
            url="https://127.0.0.1:1",
            local_sae="node-1",
            peer_sae="node-2",
            ca=tmp_path / "absent.pem",
            certificate=leaf.certificate,
            private_key=leaf.private_key,
        )
