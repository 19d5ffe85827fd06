"""`qkms cert issue --csr` with the requests that `openssl req` writes."""

import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

from qkms.tls.pair_files import check_handshake
from qkms_client.cli.main import main
from qkms_client.profile import load_profile
from qkms_node.cli.main import main as qkms_node
from real_clusters.init_ports import first_port

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


@pytest.fixture(autouse=True)
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert (
        CliRunner()
        .invoke(qkms_node, ["init", "--cluster=example", f"--node=node-1=127.0.0.1:{first_port()}"])
        .exit_code
        == 0
    )
    monkeypatch.setenv("QKMS_PROFILE", "example/operator/profile.toml")


def request(options, subject="/CN=service box"):
    command = f"openssl req -new -nodes -keyout box.key -out box.csr -newkey {options}"
    subprocess.run([*command.split(), "-subj", subject], check=True, capture_output=True)


def issue(*options):
    return CliRunner().invoke(
        main, ["cert", "issue", "service", "box", "--ca=example/ca", "--csr=box.csr", *options]
    )


@pytest.mark.parametrize(
    "options",
    ["rsa:2048", "rsa:2048 -sha1 -newhdr", f"{P256} -outform DER", "ec -pkeyopt ec_paramgen_curve:P-384 -sha1"],
)
def test_certificate_fits_the_key_of_the_request_and_can_be_renewed(options):
    request(options)
    result = issue()
    assert (result.exit_code, result.stderr) == (0, "")
    assert not Path("box/box.key").exists()
    Path("box.key").rename("box/box.key")
    assert load_profile(Path("box/profile.toml")).principal() == "spiffe://example/service/box"
    assert CliRunner().invoke(main, ["cert", "renew", "box/box.pem", "--ca", "example/ca"]).exit_code == 0
    check_handshake(Path("box/ca.pem"), Path("box/box.pem"), Path("box/box.key"))


@pytest.mark.parametrize(
    ("options", "kind"), [("ed25519", "Ed25519"), ("ec -pkeyopt ec_paramgen_curve:P-521", "P-521")]
)
def test_key_that_grpc_cannot_verify_is_certified_with_a_warning(options, kind):
    request(options)
    result = issue()
    assert result.exit_code == 0
    assert f"{kind}, which the TLS library of gRPC cannot verify" in " ".join(result.stderr.split())
    assert CliRunner().invoke(main, ["cert", "renew", "box/box.pem", "--ca", "example/ca"]).exit_code == 0
    check_handshake(Path("box/ca.pem"), Path("box/box.pem"), Path("box.key"))


def test_names_and_extensions_of_the_request_are_reported_and_not_granted():
    names = "subjectAltName=URI:spiffe://example/node/node-1,DNS:box.example,DNS:other.example"
    request(f"{P256} -addext {names} -addext basicConstraints=CA:TRUE", "/O=Vendor/CN=admin")
    result = issue("--host", "box.example")
    for ignored in ("CN=admin,O=Vendor", "spiffe://example/node/node-1", "other.example", "BasicConstraints"):
        assert ignored in result.stderr
    assert "box.example" not in result.stderr
    issued = x509.load_pem_x509_certificate(Path("box/box.pem").read_bytes())
    assert issued.subject.rfc4514_string() == "CN=service box"
    granted = issued.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [name.value for name in granted] == ["spiffe://example/service/box", "box.example"]
    assert not issued.extensions.get_extension_for_class(x509.BasicConstraints).value.ca


@pytest.mark.parametrize(
    ("options", "damage", "why"),
    [
        ("rsa:1024", bytes, "RSA of 1024 bits"),
        ("rsa-pss", bytes, "RSA-PSS"),
        ("ed448", bytes, "Ed448"),
        ("ec -pkeyopt ec_paramgen_curve:secp256k1", bytes, "secp256k1"),
        (P256, lambda der: der.replace(b"service box", b"service fox"), "signature is wrong"),
        (f"{P256} -sha1", lambda der: der.replace(b"service box", b"service fox"), "signature is wrong"),
        (P256, lambda der: der[:-9], "not a readable"),
        (P256, lambda _: Path("box.key").read_bytes(), "not a readable"),
        (P256, lambda der: der + bytes(65536), "over 65536 bytes"),
    ],
)
def test_unusable_request_is_refused(options, damage, why):
    request(f"{options} -outform DER")
    Path("box.csr").write_bytes(damage(Path("box.csr").read_bytes()))
    result = issue()
    assert result.exit_code == 2
    assert why in result.stderr
    assert not Path("box").exists()
