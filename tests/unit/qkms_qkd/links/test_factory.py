"""Links as the factory opens them, with all their wrappers."""

import time
from contextlib import AsyncExitStack

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from structlog.testing import capture_logs

from kmes.allow_all import AllowAll
from kmes.scripted_kme import scripted_kme
from qkms_qkd.errors import NoResponseError
from qkms_qkd.etsi014.client import Etsi014Link
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.links.factory import LinkOpener, LinkSource


async def test_status_has_the_certificate_of_each_kme(authority):
    node = authority.issue("node", "node-1")
    files = TlsFiles(node.ca, node.certificate, node.private_key)
    sources = []
    expected = []
    async with AsyncExitStack() as stack:
        for name in ("first", "second"):
            kme = await stack.enter_async_context(scripted_kme(authority))
            kme.answers({"key_size": 256, "stored_key_count": 3})
            sources.append(LinkSource("etsi014", name, f"https://127.0.0.1:{kme.port}", files, 30.0, None))
            expected.append(
                x509.load_pem_x509_certificate(kme.leaf.certificate.read_bytes()).fingerprint(SHA256()).hex()
            )
        link = LinkOpener(sources, 1.0).open("node-1", "node-2", AllowAll())
        stack.push_async_callback(link.close)
        for _ in ("new connection", "reused connection"):
            status = await link.status()
            assert status.certificate == expected[0] != expected[1]
            assert status.validity[0] < time.time() < status.validity[1]
            assert [kme.status.certificate for kme in status.kmes] == expected


@pytest.mark.parametrize(("setting", "events"), [(None, ["kme.asked_in_turns"]), (False, [])])
async def test_a_timeout_begins_the_turns_unless_they_are_turned_off(authority, monkeypatch, setting, events):
    async def time_out(*_):
        raise NoResponseError("kme", "no response")

    monkeypatch.setattr(Etsi014Link, "collect", time_out)
    node = authority.issue("node", "node-1")
    files = TlsFiles(node.ca, node.certificate, node.private_key)
    source = LinkSource("etsi014", "kme", "https://127.0.0.1:9301", files, 30.0, None, take_turns=setting)
    link = LinkOpener([source], 1.0).open("node-1", "node-2", AllowAll())
    with capture_logs() as logs, pytest.raises(NoResponseError):
        await link.collect(["key"])
    await link.close()
    assert [line["event"] for line in logs] == events
