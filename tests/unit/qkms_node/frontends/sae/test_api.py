"""The northbound APIs of a real node: grades, limits, audit, metrics, identities, renewed certificates."""

import asyncio
import json
import os
import socket
import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from basics.eventually import eventually
from one_node.local_node import LocalNode
from protocols.key_sizes import check_key_size
from protocols.sae_node import NODE, A, B, ListenerProtocol, http, serving
from qkms.pki.development import DevelopmentPki, Identity
from qkms.tls import Session
from qkms.tls.blocking import handshake_over
from qkms.v1 import audit_pb2, audit_pb2_grpc
from qkms_chaos.workload.encryptors import KeyDelivery
from qkms_dev.cluster.waits import patient
from qkms_node.api.limiter import Budget
from qkms_node.config.sections import Rule
from qkms_node.ledger.commands import AdvanceTime, encode_command
from qkms_node.pki.tls_files import replace_pair
from qkms_node.service.encryptors.sae_keys import pair_name
from qkms_qkd.http.tls import TlsFiles, client_context

pytestmark = [pytest.mark.node, pytest.mark.slow]

HOUR_MS = 3600 * 1000
NOT_FOUND = "one or more keys specified are not found on KME"


def pass_time(node: LocalNode, ms: int) -> None:
    """Lets this much time pass in the ledger, at once."""
    later_ms = time.time_ns() // 1_000_000 + ms
    node.machine.apply(node.replica.status().applied_index, later_ms, encode_command(AdvanceTime()))


async def test_an_unmet_grade_is_reported_and_expired_keys_make_room(tmp_path: Path) -> None:
    async with serving(tmp_path, max_waiting=2, max_uncollected_ms=HOUR_MS) as served:
        unmet = await served.a.draw(NODE, B, extension_mandatory=[{"qkms_grade": "QKD+PQC"}])
        assert (unmet.status, unmet.reason) == (400, "not all extension_mandatory request options could be met")
        drawn = await served.a.draw(NODE, B, number=2)
        assert drawn.body["key_container_extension"] == {"grade": "PQC", "root_epoch": 1}
        full = await served.a.draw(NODE, B)
        assert (full.status, full.reason) == (503, "SAE_KEYS_WAITING")
        assert (await served.a.status(NODE, B)).body["stored_key_count"] == 0
        pass_time(served.node, HOUR_MS)
        again = await served.a.draw(NODE, B, number=2)
        assert again.status == 200
        late = await served.b.collect(NODE, A, *drawn.keys)
        assert (late.status, late.reason) == (400, NOT_FOUND)
        assert (await served.b.collect(NODE, A, *again.keys)).keys == again.keys


async def test_a_key_drawn_over_one_protocol_can_be_collected_once_over_the_other(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as served, http(served.b) as skip:
        [(key_id, key)] = (await served.a.draw(NODE, B)).keys.items()
        url = f"{served.skip_url}/key/{key_id.replace('-', '').upper()}"
        collected = (await skip.get(url, params={"remoteSystemID": A})).json()
        assert bytes.fromhex(collected["key"]) == key
        assert (await skip.get(url, params={"remoteSystemID": A})).status_code == 400
        assert (await served.b.collect(NODE, A, key_id)).reason == NOT_FOUND
        reported = (await skip.get(f"{served.skip_url}/capabilities")).json()
        assert (reported["localSystemID"], reported["remoteSystemID"], reported["algorithm"]) == (B, [A], "QKMS")


async def test_an_sae_can_be_identified_by_its_uri(tmp_path: Path) -> None:
    a, b = (f"spiffe://qkms.dev/sae/{name}" for name in "ab")
    pair = Rule(principals=(a, b), actions=("northbound.*",), keys=(pair_name(a, b),))
    async with serving(tmp_path, (pair,), saes=("spiffe://qkms.dev/sae/*",), sae_identity="san_uri") as served:
        drawn = await served.a.draw(NODE, b)
        assert (await served.b.collect(NODE, a, *drawn.keys)).keys == drawn.keys
        assert (await served.b.draw(NODE, a)).status == 401
        assert (await served.a.draw(NODE, "sae:b")).status == 400
        async with http(served.a) as skip:
            reported = (await skip.get(f"{served.skip_url}/capabilities")).json()
    assert (reported["localSystemID"], reported["remoteSystemID"]) == (a, ["spiffe://qkms.dev/sae/*"])


async def test_unknown_callers_get_401_without_a_body(tmp_path: Path) -> None:
    async with serving(tmp_path) as served:
        for name in ("c", "unheard of"):
            files = served.node.authority.issue(Identity("sae", name))
            context = client_context(TlsFiles(files.ca, files.certificate, files.private_key))
            async with httpx.AsyncClient(verify=context, trust_env=False, timeout=patient(5)) as outsider:
                for url in (f"{served.url}/api/v1/keys/{B}/enc_keys", f"{served.skip_url}/capabilities"):
                    answer = await outsider.get(url)
                    assert (answer.status_code, answer.content) == (401, b"")
        other = DevelopmentPki(tmp_path / "other").issue(Identity("sae", "a"))
        pretender = client_context(TlsFiles(served.a.files.ca, other.certificate, other.private_key))
        async with httpx.AsyncClient(verify=pretender, trust_env=False, timeout=patient(5)) as outsider:
            with pytest.raises(ssl.SSLError, match="unknown ca"):
                await outsider.get(f"{served.url}/api/v1/keys/{B}/enc_keys")


async def test_a_key_is_withheld_without_its_audit_record_and_further_draws_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path) as served:
        first = await served.a.draw(NODE, B)

        def full(descriptor: int) -> None:
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as patch:
            patch.setattr(os, "fdatasync", full)
            withheld = await served.b.collect(NODE, A, *first.keys)
            assert (withheld.status, withheld.reason) == (503, "AUDIT_UNAVAILABLE")
            applied = served.node.replica.status().applied_index
            refused = await served.a.draw(NODE, B)
            assert (refused.status, refused.reason) == (503, "AUDIT_UNAVAILABLE")
            assert served.node.replica.status().applied_index == applied

        async def answered() -> KeyDelivery | None:
            answer = await served.b.collect(NODE, A, *first.keys)
            return answer if answer.status != 503 else None

        late = await eventually(answered)
        assert (late.status, late.reason) == (400, NOT_FOUND), "it was consumed and stays so"


async def test_every_request_has_its_audit_record_with_the_decision(tmp_path: Path) -> None:
    async with serving(tmp_path) as served:
        drawn = await served.a.draw(NODE, B)
        await served.b.draw(NODE, A)
        await served.a.draw(NODE, B, size=100)
        await served.b.collect(NODE, A, *drawn.keys)
        folder = tmp_path / "data" / "audit"
        lines = [
            json.loads(line) for path in sorted(folder.glob("calls-*")) for line in path.read_bytes().splitlines()
        ]
        async with served.node.channel() as channel:
            verified = await audit_pb2_grpc.AuditServiceStub(channel).VerifyAudit(audit_pb2.VerifyAuditRequest())
    reported = [line for line in lines if str(line.get("method", "")).startswith("northbound/")]
    assert [(r["method"], r["code"], r["principal"][-5:]) for r in reported] == [
        ("northbound/etsi014.draw", "OK", "sae/a"),
        ("northbound/etsi014.draw", "PERMISSION_DENIED", "sae/b"),
        ("northbound/etsi014.draw", "REQUEST_REFUSED", "sae/a"),
        ("northbound/etsi014.collect", "OK", "sae/b"),
    ]
    assert reported[0]["resource"] == f"saePairs/{A}/{B}"
    assert reported[0]["decisions"][0][:3] == ["northbound.draw", f"saePairs/{A}/{B}", True]
    assert reported[1]["decisions"][0][:3] == ["northbound.draw", f"saePairs/{B}/{A}", False]
    assert all(verdict.intact for verdict in verified.verdicts)


async def test_draws_collections_and_refusals_are_counted_by_protocol(tmp_path: Path) -> None:
    async with serving(tmp_path) as served, http(served.a) as skip:
        drawn = await served.a.draw(NODE, B, number=2)
        await served.b.collect(NODE, A, next(iter(drawn.keys)))
        await served.b.draw(NODE, A)
        await skip.get(f"{served.skip_url}/key", params={"remoteSystemID": "nobody"})
        await skip.get(f"{served.skip_url}/nothing")
        text = await served.scrape()
    for labels in (
        'code="OK",operation="draw",protocol="etsi014"',
        'code="OK",operation="collect",protocol="etsi014"',
        'code="PERMISSION_DENIED",operation="draw",protocol="etsi014"',
        'code="REQUEST_REFUSED",operation="draw",protocol="skip"',
        'code="HTTP_404",operation="none",protocol="skip"',
    ):
        assert f"qkms_northbound_requests_total{{{labels}}} 1.0" in text
    assert "qkms_sae_keys 1.0" in text


async def test_a_renewed_certificate_is_used_for_the_next_connection(tmp_path: Path) -> None:
    async with serving(tmp_path) as served:
        tls = served.node.config.tls
        before = tls.certificate.read_bytes()
        now = datetime.now(UTC)
        aside = DevelopmentPki(tmp_path / "pki").issue(
            Identity("node", "node-renewed"), not_before=now, not_after=now + timedelta(days=1)
        )
        shown = await asyncio.to_thread(certificate_at, served)
        assert shown == ssl.PEM_cert_to_DER_cert(before.decode())
        tls.certificate.write_bytes(
            aside.certificate.read_bytes()
        )  # half-way through: the key is still the old one
        assert await asyncio.to_thread(certificate_at, served) == shown
        tls.certificate.write_bytes(before)
        replace_pair(tls, aside.certificate.read_bytes(), aside.private_key.read_bytes())
        renewed = await asyncio.to_thread(certificate_at, served)
        assert renewed == ssl.PEM_cert_to_DER_cert(aside.certificate.read_text())


def certificate_at(served: ListenerProtocol) -> bytes:
    """Returns the certificate that the listener presents, as DER."""
    host, port = served.url.removeprefix("https://").split(":")
    session = Session(client_context(served.a.files).get_context(), host)
    with socket.create_connection((host, int(port))) as plain:
        handshake_over(plain, session)
    return session.peer.certificates[0]


async def test_without_a_quorum_no_key_is_returned_or_consumed(tmp_path: Path) -> None:
    async with serving(tmp_path) as served, http(served.a) as raw:
        drawn = await served.a.draw(NODE, B)
        served.node.replica.cut()
        refused = [await served.a.draw(NODE, B), await served.b.collect(NODE, A, *drawn.keys)]
        refused += [await served.b.collect(NODE, A, "00000000-0000-4000-8000-000000000000")]
        assert [(answer.status, answer.reason) for answer in refused] == [(503, "NO_QUORUM")] * 3
        answer = await raw.get(f"{served.url}/api/v1/keys/{B}/enc_keys")
        assert (answer.headers["Retry-After"], answer.headers["Cache-Control"]) == ("1", "no-store")
        served.node.replica.heal()
        assert (await served.b.collect(NODE, A, *drawn.keys)).keys == drawn.keys


async def test_names_that_are_not_text_are_answered_with_400(tmp_path: Path) -> None:
    async with serving(tmp_path) as served, http(served.a) as raw:
        base = f"{served.url}/api/v1/keys"
        answers = [
            await raw.post(f"{base}/{B}/enc_keys", content=b'{"additional_slave_SAE_IDs": ["\\ud800"]}'),
            await raw.post(f"{base}/{B}/enc_keys", content=b'{"additional_slave_SAE_IDs": ["\xff"]}'),
            await raw.post(f"{base}/{B}/enc_keys", content=b'{"extension_mandatory": [{"\\ud800": "\\udfff"}]}'),
            await raw.post(
                f"{base}/{B}/enc_keys", content=b'{"extension_mandatory": [{"qkms_grade": "\\ud800"}]}'
            ),
            await raw.post(f"{base}/{B}/dec_keys", content=b'{"key_IDs": [{"key_ID": "\\ud800"}]}'),
            await raw.get(f"{base}/%ED%A0%80/enc_keys"),
            await raw.get(f"{base}/%00{'x' * 4_000}/enc_keys"),
            await raw.get(f"{base}/{B}/enc_keys?%ED%A0%80=1"),
            await raw.get(f"{base}/{B}/enc_keys?size=%ED%A0%80"),
            await raw.get(f"{served.skip_url}/key?remoteSystemID=%ED%A0%80"),
            await raw.get(f"{served.skip_url}/key?remoteSystemID="),
            await raw.get(f"{served.skip_url}/key/{'ab' * 16}?remoteSystemID="),
            await raw.get(f"{served.skip_url}/key/%ED%A0%80?remoteSystemID={B}"),
        ]
    assert [answer.status_code for answer in answers] == [400] * len(answers)


async def test_every_value_of_a_repeated_extension_must_be_met(tmp_path):
    async with serving(tmp_path) as served, http(served.a) as master:
        met = {"qkms_grade": "PQC"}
        unmet = {"qkms_grade": "QKD+PQC"}
        for extensions, status in (([unmet, met], 400), ([met, unmet], 400), ([met, met], 200)):
            assert (await served.a.draw(NODE, B, extension_mandatory=extensions)).status == status
        twice = '{"extension_mandatory": [{"qkms_grade": "QKD+PQC", "qkms_grade": "PQC"}]}'
        assert (await master.post(f"{served.url}/api/v1/keys/{B}/enc_keys", content=twice)).status_code == 400


async def test_key_size_is_honoured_at_both_ends(tmp_path):
    async with serving(tmp_path) as served, http(served.a) as master, http(served.b) as slave:
        await check_key_size(master, f"{served.url}/api/v1/keys/{B}", slave, f"{served.url}/api/v1/keys/{A}")


async def test_an_overloaded_request_is_audited(tmp_path, monkeypatch):
    async with serving(tmp_path) as served:
        take = Budget.take
        monkeypatch.setattr(Budget, "take", lambda budget, principal, amount=1: take(budget, principal, 1 << 40))
        for padding in ("", "x" * 60_000):  # refused by the pipeline, and while the request arrives
            refused = await served.a.draw(NODE, B, extension_optional=padding)
            assert (refused.status, refused.reason) == (503, "OVERLOADED")
        lines = [line for path in tmp_path.glob("data/audit/calls-*") for line in path.read_bytes().splitlines()]
    draws = [record for record in map(json.loads, lines) if record.get("listener") == "etsi014"]
    assert [record["code"] for record in draws] == ["RESOURCE_EXHAUSTED"] * 2
