"""What `init` gives to classical programs, and what the status then calls classical."""

import asyncio
import ssl

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from ledgers.ledger_world import new, request, seeded
from qkd_rigs.topologies import edit_example
from qkms.pki.algorithms import ML_DSA, P256
from qkms.pki.authority import create_successor
from qkms.pki.refusals import presents_ml_dsa
from qkms_client.verdict.judge import Level, judge
from qkms_dev.cluster.waits import patient
from qkms_node.assembly.classical_parts import check_classical_parts
from qkms_node.assembly.links import link_source
from qkms_node.cli.init import command
from qkms_node.config.node import load
from qkms_node.config.sections import TrustDomain
from qkms_node.ledger.commands import CreateKey
from qkms_node.ledger.keys.internal import WRAPPING_RSA
from qkms_qkd.errors import LinkError
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.tls import TlsFiles
from sdk_rigs.statuses import NOW
from sdk_rigs.verdicts import CALLER, at, send, three


@pytest.fixture
def init(tmp_path):
    def run(*options, edits=None):
        (tmp_path / "witness.toml").write_bytes(edit_example("witness", edits or {}))
        arguments = [f"--topology={tmp_path}/witness.toml", f"--dir={tmp_path}/witness", *options]
        CliRunner().invoke(command, arguments, catch_exceptions=False)
        return load(tmp_path / "witness/west-1/node.toml")

    return run


def report(config, issuers=(), groups=()):
    return {each.kind.code: each for each in check_classical_parts(config, issuers, groups)}


def test_the_hint_names_the_first_classical_keys_and_counts_the_others(init):
    world = seeded()
    algorithms = {"e": "RSA_2048", "d": "ED25519", "c": "ECDSA_P256_SHA256", "b": "RSA_3072_OAEP_SHA256"}
    for key_id, algorithm in (algorithms | {"a": "ML_DSA_65", WRAPPING_RSA: "RSA_4096"}).items():
        assert world.do(CreateKey(request(), key_id, algorithm, 0, 0, {}, new(1))).changed
    [hint] = check_classical_parts(init(), (), (), world.state.keys.counts["classical"])
    assert "the key b, the key c, the key d and 1 more key (see `qkms keys list`)" in hint


def test_the_default_is_classical_and_a_move_warns(init, tmp_path, monkeypatch):
    config = init("--metrics")
    assert not list(tmp_path.rglob("classical*"))
    assert report(config) == {"still-classical": "only classical cryptography protects the cluster's CA"}
    present = config.tls.ca.read_bytes()
    for algorithm in (P256, ML_DSA):
        create_successor(tmp_path / algorithm, present, algorithm)
        (tmp_path / algorithm / "bundle.pem").rename(config.tls.ca)
        assert ("cas-mixed" in report(config)) == (algorithm == ML_DSA)
    monkeypatch.setattr("qkms_node.assembly.classical_parts.keeps_key", lambda _: True)
    assert "key is read-only" in report(config)["cas-mixed"]


def test_one_hint_names_each_classical_part_of_any_node_once(init, tmp_path):
    config = init("--ca-algorithm", ML_DSA)
    assert report(config, groups=[("a", "X25519MLKEM768"), ("b", "SecP256r1MLKEM768")]) == {}
    domain = TrustDomain(name="other.example", ca=tmp_path / "witness/classical-ca/ca.pem")
    config = replace(config, tls=replace(config.tls, trust_domains=(domain,)))
    responses = three()
    for node, groups in (("n1", []), ("n2", [("partners/b", "x25519")])):
        [hint] = report(config, ["ci"], groups).values()
        responses = at(node, responses, findings=send(hint))
    verdict = judge(responses, NOW, CALLER)
    assert verdict.level is Level.OK
    assert [each.message for each in verdict.findings] == [
        "n1, n2: only classical cryptography protects the trust domain other.example, the tokens of issuer ci and "
        "the key exchange with KME partners/b (x25519). A future quantum computer could break that protection. "
        "A recording of the connection to such a KME would then reveal its QKD keys."
    ]


def test_a_replacement_of_a_lost_cluster_reuses_both_cas(init, tmp_path):
    trusted = init("--ca-algorithm", ML_DSA, "--metrics").metrics.client_ca.read_bytes()
    config = init(f"--ca={tmp_path}/witness/ca", "--metrics")
    assert presents_ml_dsa(config.tls.certificate)
    assert config.metrics.client_ca.read_bytes() == trusted
    assert trusted not in config.tls.ca.read_bytes()


async def test_a_kme_without_ml_dsa_accepts_only_the_classical_certificate(init, tmp_path):
    config = init("--ca-algorithm", ML_DSA, edits={"nodes.0.sae_id": "SAE-1"})
    assert "certificates at KME kme-west" in report(config)["still-classical"]
    home = tmp_path / "witness/kmes/kme-west"
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=home / "ca.pem")
    context.load_cert_chain(home / "kme.pem", home / "kme.key")
    context.verify_mode = ssl.CERT_REQUIRED
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ecdh_curve("prime256v1")
    source = link_source(config.tls, config.qkd, config.kmes[0])

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    async def ask(port, files):
        client = KmeHttpClient("kme-west", f"https://127.0.0.1:{port}", files, patient(10), source.kme_identity)
        try:
            return await client.request("GET", "status")
        finally:
            await client.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        assert (await ask(port, source.tls)).tls_group == "secp256r1"
        with pytest.raises(LinkError, match="our certificate is ML-DSA"):
            await ask(port, TlsFiles(source.tls.ca, config.tls.certificate, config.tls.private_key))
