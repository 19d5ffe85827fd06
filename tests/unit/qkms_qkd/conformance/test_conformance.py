"""The conformance tables: the simulated KME conforms to both protocols, and a faulty KME is detected."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from kmes.certificates import Leaf
from kmes.command_line import run_command
from kmes.faulty_kme import FaultyKme, Settings
from kmes.kme_network import KmeNetwork, qkms_kme
from qkms.tls import server_context
from qkms.tls.adapter import AdaptedContext
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_qkd.conformance.checks import expect_error
from qkms_qkd.conformance.command import TABLES
from qkms_qkd.conformance.runner import DeviationError, Harness, Party, RecommendationError, Verdict, run
from qkms_qkd.http.responses import HttpResponse
from qkms_qkd.http.tls import TlsFiles

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
PROTOCOLS = sorted(TABLES)


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KmeNetwork]:
    """Two KMEs that serve both protocols."""
    both = KmeNetwork(tmp_path_factory.mktemp("both"), 2, skip=True)
    try:
        both.start()
        both.wait_stored("kme-1", "kme-2", 100)
        yield both
    finally:
        both.stop_all()


def url(network: KmeNetwork, protocol: str, kme: str) -> str:
    return network.skip_url(kme) if protocol == "skip" else network.url(kme)


def arguments(network: KmeNetwork, protocol: str, *, others: bool = True) -> list[str]:
    local = network.node("kme-1")
    words = ["conformance", "--protocol", protocol, "--ca", str(local.ca), "--local", "node-1", "--peer", "node-2"]
    words += ["--timeout", str(patient(10.0))]
    words += ["--certificate", str(local.certificate), "--private-key", str(local.private_key)]
    if others:
        words += ["--peer-url", url(network, protocol, "kme-2")]
        bystander = network.authority.issue("node", "bystander")
        for name, leaf in (("peer", network.node("kme-2")), ("bystander", bystander)):
            words += [
                f"--{name}-certificate",
                str(leaf.certificate),
                f"--{name}-private-key",
                str(leaf.private_key),
            ]
    return [*words, url(network, protocol, "kme-1")]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_simulated_kme_conforms_case_by_case(
    network: KmeNetwork, protocol: str, capsys: pytest.CaptureFixture[str]
) -> None:
    status = run_command([*arguments(network, protocol), "--json"])
    report = json.loads(capsys.readouterr().out)
    assert {case["requirement"]: case["reason"] for case in report["cases"] if case["outcome"] != "conforms"} == {}
    assert report["counts"] == {
        "conforms": len(TABLES[protocol]),
        "deviates": 0,
        "unknown": 0,
        "not run": 0,
        "differs": 0,
    }
    assert report["qkms_works"] is True
    assert [each["outcome"] for each in report["needs"][:4]] == ["conforms"] * 4
    assert status == 0


def test_cases_without_their_party_are_not_run_and_not_counted_as_conforming(network: KmeNetwork) -> None:
    done = qkms_kme(*arguments(network, "skip", others=False))
    assert (done.returncode, done.stderr) == (0, "")
    assert "needs --peer-url and the peer's certificate" in done.stdout
    assert done.stdout.rstrip().endswith("0 deviates, 0 unknown, 4 not run, 0 differs")
    assert "It is unknown whether a cluster will work" in done.stdout


def test_a_kme_that_gives_no_response_is_unknown_not_conforming(
    network: KmeNetwork, capsys: pytest.CaptureFixture[str]
) -> None:
    [port] = free_ports(1)
    words = arguments(network, "skip")
    assert run_command([*words[:-1], f"https://127.0.0.1:{port}", "--json"]) == 1
    counts = json.loads(capsys.readouterr().out)["counts"]
    assert counts == {"conforms": 0, "deviates": 0, "unknown": len(TABLES["skip"]), "not run": 0, "differs": 0}


def test_invalid_options_end_with_status_2(network: KmeNetwork, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command([*arguments(network, "skip")[:-1], "http://127.0.0.1:1"]) == 2
    words = arguments(network, "skip", others=False)
    words[words.index("--ca") + 1] = "absent.pem"
    assert run_command(words) == 2
    said = capsys.readouterr().err
    assert "must begin with https://" in said
    assert "absent.pem" in said


def files(leaf: Leaf) -> dict[str, str]:
    return {"ca": str(leaf.ca), "certificate": str(leaf.certificate), "private_key": str(leaf.private_key)}


@asynccontextmanager
async def lying(network: KmeNetwork, protocol: str, deviation: str) -> AsyncIterator[str]:
    """The URL of a proxy in front of kme-1 that adds this deviation."""
    [port] = free_ports(1)
    node = network.node("kme-1")
    kme = network.authority.issue("kme", "kme-1")
    settings = Settings(
        listen=f"127.0.0.1:{port}",
        upstream=url(network, protocol, "kme-1"),
        **files(kme),
        node_certificate=str(node.certificate),
        node_private_key=str(node.private_key),
        deviation=deviation,
    )
    runner = web.AppRunner(FaultyKme(settings).application(), access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    context = AdaptedContext(lambda: server_context([kme.ca], kme.certificate, kme.private_key))
    await web.TCPSite(runner, "127.0.0.1", port, ssl_context=context).start()
    try:
        yield f"https://127.0.0.1:{port}"
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(
    ("deviation", "outcomes"),
    [
        ("only_master", ["conforms", "deviates"]),
        ("wrong_key", ["deviates"] * 2),
        ("wrong_length", ["deviates"] * 2),
    ],
)
async def test_a_pair_that_qkms_cannot_use_is_named(network, capsys, monkeypatch, protocol, deviation, outcomes):
    monkeypatch.setitem(TABLES, protocol, ())
    async with lying(network, protocol, deviation) as place:
        status = await asyncio.to_thread(run_command, [*arguments(network, protocol)[:-1], place, "--json"])
    report = json.loads(capsys.readouterr().out)
    assert (status, report["qkms_works"]) == (0, False)
    assert [each["outcome"] for each in report["needs"][:2]] == outcomes


def party(sae: str, place: str, leaf: Leaf) -> Party:
    return Party(sae, place, TlsFiles(leaf.ca, leaf.certificate, leaf.private_key))


async def verdicts(network: KmeNetwork, protocol: str, deviation: str) -> list[Verdict]:
    async with lying(network, protocol, deviation) as place:
        local, peer = network.node("kme-1"), network.node("kme-2")
        there = party("node-2", url(network, protocol, "kme-2"), peer)
        harness = Harness(party("node-1", place, local), "node-2", there, timeout_s=patient(10.0))
        try:
            return await run(TABLES[protocol], harness)
        finally:
            await harness.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(
    ("deviation", "found"),
    [
        ("wrong_length", "bits"),
        ("wrong_key", "got a different key under this"),
        ("redeliver", "same key"),
        ("html", "text/html"),
        ("error_500", "returned HTTP 500 instead of 200"),
    ],
)
async def test_a_faulty_kme_is_detected(network: KmeNetwork, protocol: str, deviation: str, found: str) -> None:
    told = await verdicts(network, protocol, deviation)
    reasons = [verdict.reason for verdict in told if verdict.outcome == "deviates"]
    assert any(found in reason for reason in reasons), told


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_the_proxy_itself_causes_no_deviation(network: KmeNetwork, protocol: str) -> None:
    told = await verdicts(network, protocol, "none")
    assert [verdict for verdict in told if verdict.outcome == "deviates"] == []


class Impolite(Harness):
    """A KME that uses another status for errors."""

    async def _request(self, *arguments: Any, **named: Any) -> HttpResponse:
        answer = await super()._request(*arguments, **named)
        return replace(answer, status=422) if 400 <= answer.status < 500 else answer


async def test_statuses_that_skip_does_not_recommend_are_not_deviations(network: KmeNetwork) -> None:
    there = party("node-2", url(network, "skip", "kme-2"), network.node("kme-2"))
    here = party("node-1", url(network, "skip", "kme-1"), network.node("kme-1"))
    harness = Impolite(here, "node-2", there, timeout_s=patient(10.0))
    try:
        told = await run(TABLES["skip"], harness)
    finally:
        await harness.close()
    outcomes = {verdict.outcome for verdict in told}
    assert outcomes == {"conforms", "differs", "not run"}, told
    assert "returned HTTP 422 where 400 is recommended" in {verdict.reason for verdict in told}


def test_success_in_place_of_an_error_is_a_deviation() -> None:
    with pytest.raises(DeviationError) as raised:
        expect_error(HttpResponse(200, "application/json", b"{}"), 400)
    assert not isinstance(raised.value, RecommendationError)


def test_014_and_skip_never_hand_out_the_same_key(network: KmeNetwork) -> None:
    network.wait_stored("kme-1", "kme-2", 50)
    node, there = network.node("kme-1"), network.node("kme-2")
    query = {"remoteSystemID": "node-2"}
    with network.http(node, network.skip_url("kme-1")) as skip, network.http(node, network.url("kme-1")) as etsi:
        by_skip = [skip.get("/key", params=query).json() for _ in range(20)]
        by_014 = [etsi.get("/api/v1/keys/node-2/enc_keys").json()["keys"][0] for _ in range(20)]
    ids = {key["keyId"] for key in by_skip} | {key["key_ID"].replace("-", "") for key in by_014}
    assert len(ids) == 40
    with network.http(there, network.url("kme-2")) as etsi, network.http(there, network.skip_url("kme-2")) as skip:
        # A key drawn over one protocol can be collected once, over either.
        path = f"/key/{by_014[0]['key_ID'].replace('-', '')}"
        assert skip.get(path, params={"remoteSystemID": "node-1"}).status_code == 200
        again = etsi.get("/api/v1/keys/node-1/dec_keys", params={"key_ID": by_014[0]["key_ID"]})
        assert again.status_code == 400


def test_skip_is_off_without_its_section(network: KmeNetwork, tmp_path: Path) -> None:
    with network.http(network.node("kme-1"), network.url("kme-1")) as etsi:
        assert etsi.get("/capabilities").status_code == 404


def test_an_unknown_caller_and_an_empty_store_get_no_key(network: KmeNetwork) -> None:
    query = {"remoteSystemID": "node-2"}
    with network.http(network.operator, network.skip_url("kme-1")) as http:
        for path in ("/capabilities", "/key", "/entropy"):
            answer = http.get(path, params=query)
            assert (answer.status_code, answer.content) == (401, b"")
    network.cut("kme-1", "kme-2")
    try:
        with network.http(network.node("kme-1"), network.skip_url("kme-1")) as http:
            assert http.get("/key", params=query).status_code == 200
            network.drain("kme-1", "kme-2")
            answer = http.get("/key", params=query)
        assert (answer.status_code, answer.json()["details"]) == (500, [{"code": "STORE_EXHAUSTED"}])
    finally:
        network.set_faults("kme-1", "kme-2")
