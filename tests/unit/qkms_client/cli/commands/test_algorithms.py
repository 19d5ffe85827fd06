"""`qkms sign`, `verify`, `mac`, `encapsulate`, `rewrap` and related commands against an in-memory node."""

import base64
import hashlib
import json
import stat
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from click.testing import CliRunner, Result
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_der_public_key, load_pem_public_key
from structlog.testing import capture_logs

from other_servers.other_programs import modern_openssl
from qkms_client import Client
from qkms_client.cli.clients.crypto_client import CryptoClient
from qkms_client.cli.main import main
from qkms_client.cli.printing import failure
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import read_blocks
from sdk_rigs.profile_files import write_profile

pytestmark = pytest.mark.node

MESSAGE = bytes(range(256)) + b"\r\n\0"


@dataclass(frozen=True)
class Line:
    """Runs the command line against the in-memory node."""

    profile: Path

    def __call__(self, *arguments: str | Path, data: bytes = b"") -> Result:
        environment = {"QKMS_PROFILE": str(self.profile)}
        return CliRunner().invoke(main, [str(a) for a in arguments], input=data, env=environment)

    def json(self, *arguments: str | Path, data: bytes = b"") -> dict[str, Any]:
        result = self(*arguments, "--json", data=data)
        assert result.exit_code == failure.DONE, result.output
        found: dict[str, Any] = json.loads(result.stdout)
        return found

    def key(self, algorithm: str) -> str:
        name = f"key-{uuid4().hex[:12]}"
        assert self.json("keys", "create", name, "--algorithm", algorithm)["algorithm"] == algorithm.upper()
        return name


@pytest.fixture(scope="module")
def qkms(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Line]:
    # The node runs in this process, where the commands' output is captured, so its log must not go there.
    with capture_logs(), MemoryServer(timeout_s=patient(15)) as server:
        folder = tmp_path_factory.mktemp("profile")
        yield Line(write_profile(server.profile("payments"), folder / "profile.toml"))


def test_a_file_is_signed_verified_and_its_public_key_written(qkms: Line, tmp_path: Path) -> None:
    key, message, signature, pem = qkms.key("ed25519"), *(tmp_path / name for name in ("m", "m.sig", "k.pem"))
    message.write_bytes(MESSAGE)
    signed = qkms("sign", key, "--in", message, "--out", signature)
    assert (signed.exit_code, signed.stdout_bytes, signed.stderr) == (failure.DONE, b"", "version 1\n")
    assert stat.S_IMODE(signature.stat().st_mode) == 0o600
    qkms("keys", "rotate", key)
    verifying = ("verify", key, "--in", message, "--signature", signature, "--version", "1")
    verified = qkms(*verifying)
    assert (verified.exit_code, verified.stdout) == (failure.DONE, "signature valid, version 1\n")
    assert qkms.json(*verifying) == {"valid": True, "version": 1}
    other = qkms("verify", key, "--in", signature, "--signature", signature, "--version", "1")
    assert (other.exit_code, other.stdout) == (failure.UNTRUSTED, "signature NOT valid, version 1\n")
    assert qkms(*verifying[:-1], "2", "--json").exit_code == failure.UNTRUSTED
    assert qkms("public-key", key, "--version", "1", "--out", pem).exit_code == failure.DONE
    public = load_pem_public_key(pem.read_bytes())
    assert isinstance(public, Ed25519PublicKey)
    public.verify(signature.read_bytes(), MESSAGE)
    raw = qkms("public-key", key, "--raw", "--out", tmp_path / "k.der")
    assert raw.stderr == "version 2\n"
    assert load_der_public_key((tmp_path / "k.der").read_bytes()) != public


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "options", "of_openssl"),
    [
        ("ml_dsa_44", "", ""),
        ("ml_dsa_65", "--signature-context releases", "-pkeyopt context-string:releases"),
        ("ml_dsa_87", "", ""),
        ("ecdsa_p256_sha256", "--hash-algorithm sha512", "-digest sha512"),
        ("ecdsa_p384_sha384", "", "-digest sha384"),
        ("ecdsa_p521_sha512", "", "-digest sha512"),
        ("rsa_2048", "--padding pkcs1v15", "-digest sha256"),
        ("rsa_3072_pss_sha256", "", "-digest sha256 -pkeyopt rsa_padding_mode:pss"),
    ],
)
def test_openssl_verifies_the_signature_of_a_large_file(
    qkms, tmp_path, monkeypatch, algorithm, options, of_openssl
):
    monkeypatch.chdir(tmp_path)
    key = qkms.key(algorithm)
    qkms("public-key", key, "--out", "key.pem")
    for size in (2**16, 2**16 + 1, 2**20, 2**21 + 1):
        content = (MESSAGE * 10_000)[:size]
        Path("file").write_bytes(content)
        assert qkms("sign", key, "--in", "file", "--out", f"{size}.sig", *options.split()).exit_code == 0
        command = f"pkeyutl -verify -rawin -pubin -inkey key.pem -in file -sigfile {size}.sig {of_openssl}"
        subprocess.run([modern_openssl(), *command.split()], check=True)
    qkms("keys", "rotate", key)
    verifying = ("verify", key, "--signature", f"{size}.sig", "--version", "1", *options.split())
    assert qkms(*verifying, data=content).exit_code == failure.DONE
    assert qkms(*verifying, data=content[:-1]).exit_code == failure.UNTRUSTED


@pytest.mark.parametrize(
    ("algorithm", "options", "advice"),
    [
        ("ed25519", "--in /dev/zero", "use an ML-DSA, ECDSA or RSA key"),
        ("ml_dsa_65", "--in /dev/zero --digested", "omit --digested"),
        ("ml_dsa_65", "--digested", "without --digested"),
    ],
)
def test_an_input_that_cannot_be_signed_gets_advice_that_works(qkms, algorithm, options, advice):
    refused = qkms("sign", qkms.key(algorithm), *options.split(), data=bytes(32))
    assert (refused.exit_code, advice in refused.stderr) == (failure.REFUSED, True), refused.stderr


def test_signing_options_reach_the_node(qkms: Line, tmp_path: Path) -> None:
    signature = tmp_path / "s"
    for algorithm, options, size in (
        ("ecdsa_p256_sha256", ("--p1363",), 64),
        ("ecdsa_p256_sha256", ("--p1363", "--digested"), 64),
        ("ml_dsa_44", ("--signature-context", "releases"), 2420),
    ):
        key = qkms.key(algorithm)
        message = bytes(32)
        made = qkms("sign", key, "--base64", *options, data=message)
        assert len(base64.b64decode(made.stdout)) == size
        signature.write_text(made.stdout)
        verifying = ("verify", key, "--signature", signature, "--base64", "--version", "1")
        assert qkms(*verifying, *options, data=message).exit_code == failure.DONE
        assert qkms(*verifying, data=message).exit_code == failure.UNTRUSTED


@pytest.mark.parametrize(("command", "algorithm"), [("sign", "ed25519"), ("mac", "hmac_sha256")])
def test_a_requested_version_must_be_the_primary_one(qkms: Line, command: str, algorithm: str) -> None:
    key = qkms.key(algorithm)
    assert qkms.json(command, key, "--version", "1", data=b'{"kid":"1"}')["version"] == 1
    qkms("keys", "rotate", key)
    late = qkms(command, key, "--version", "1", "--base64", data=b'{"kid":"1"}')
    assert (late.exit_code, late.stdout_bytes) == (failure.REFUSED, b"")
    assert "VERSION_CONFLICT" in late.stderr


def test_data_is_authenticated_and_verified(qkms: Line, tmp_path: Path) -> None:
    key = qkms.key("hmac_sha512")
    mac = tmp_path / "mac"
    made = qkms("mac", key, "--out", mac, data=MESSAGE)
    assert (made.exit_code, made.stderr, len(mac.read_bytes())) == (failure.DONE, "version 1\n", 64)
    assert base64.b64decode(qkms.json("mac", key, data=MESSAGE)["mac"]) == mac.read_bytes()
    verifying = ("verify-mac", key, "--mac", mac, "--version", "1")
    assert qkms(*verifying, data=MESSAGE).stdout == "MAC valid, version 1\n"
    assert qkms(*verifying, data=b"other").exit_code == failure.UNTRUSTED


def test_a_shared_secret_is_printed_only_on_request(qkms: Line, tmp_path: Path) -> None:
    key = qkms.key("x25519mlkem768")
    secret = tmp_path / "s"
    ciphertext = tmp_path / "s.kem"
    made = qkms("encapsulate", key, "--secret-out", secret, "--ciphertext-out", ciphertext)
    assert made.stdout == "version: 1\ngrade: PQC\n"
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
    opened = qkms("decapsulate", key, "--in", ciphertext, "--version", "1", "--out", tmp_path / "again")
    assert opened.stdout_bytes == b""
    assert (tmp_path / "again").read_bytes() == secret.read_bytes()
    shown = qkms.json("encapsulate", key)
    given = base64.b64decode(shown["ciphertext"])
    assert qkms.json("decapsulate", key, "--version", "1", data=given)["shared_secret"] == shown["shared_secret"]
    no_pem = qkms("public-key", key)
    assert (no_pem.exit_code, "add --raw" in no_pem.stderr) == (failure.USAGE, True)
    assert len(qkms("public-key", key, "--raw").stdout_bytes) == 1216


def test_a_rewrapped_ciphertext_names_both_versions(qkms: Line) -> None:
    key = qkms.key("aes_256_gcm")
    bound = ("--context", "tenant=7", "--aad", "x")
    sealed = qkms("encrypt", key, "--base64", *bound, data=MESSAGE).stdout_bytes
    qkms("keys", "rotate", key)
    moved = qkms("rewrap", key, "--base64", *bound, data=sealed)
    assert moved.stderr == "version 1 -> 2\n"
    assert qkms("decrypt", key, "--base64", *bound, data=moved.stdout_bytes).stdout_bytes == MESSAGE
    again = qkms.json("rewrap", key, "--base64", *bound, data=moved.stdout_bytes)
    assert (again["version"], again["source_version"]) == (2, 2)
    assert again["ciphertext"] == moved.stdout.strip()
    assert qkms("rewrap", key, "--base64", data=sealed).exit_code == failure.UNTRUSTED


def test_a_derived_key_has_the_length_asked_for(qkms: Line) -> None:
    key = qkms.key("aes_256_gcm")
    derived = qkms("derive", key, "--context", "a=b", "--length", "64")
    assert len(derived.stdout_bytes) == 64
    assert qkms("derive", key, "--context", "a=b", "--length", "15").exit_code == failure.USAGE


def test_an_unsupported_operation_lists_the_supported_ones(qkms: Line) -> None:
    key = qkms.key("ml_kem_768")
    refused = qkms("sign", key, "--base64", data=MESSAGE)
    assert refused.exit_code == failure.REFUSED
    for told in ("ALGORITHM_UNSUITABLE", "ML_KEM_768", "sign", "encapsulate, decapsulate", "what to do"):
        assert told in refused.stderr
    assert qkms("keys", "create", "x", "--algorithm", "rot13").exit_code == failure.USAGE
    assert "ML_KEM_768" in qkms("keys", "list").stdout


def test_a_digest_in_hexadecimal_is_refused(qkms):
    key = qkms.key("ecdsa_p521_sha512")
    for digest, is_text in ((hashlib.sha256().hexdigest().encode(), True), (hashlib.sha512().digest(), False)):
        signed = qkms("sign", key, "--digested", data=digest)
        assert (signed.exit_code, "hexadecimal" in signed.stderr) == (failure.USAGE if is_text else 0, is_text)


def test_a_rotation_while_a_large_file_is_hashed_gives_no_invalid_signature(qkms, monkeypatch):
    get_public_key = CryptoClient.get_public_key

    def get_and_rotate(client, key, **options):
        public = get_public_key(client, key, **options)
        with Client.from_profile(qkms.profile) as other:
            other.rotate_key(key)
        return public

    monkeypatch.setattr(CryptoClient, "get_public_key", get_and_rotate)
    refused = qkms("sign", qkms.key("ml_dsa_65"), data=MESSAGE * 1000)
    assert (refused.stdout_bytes, "VERSION_CONFLICT" in refused.stderr) == (b"", True)


@pytest.mark.parametrize(("size", "context"), [(44, "7 é %s releases"), (65, ""), (87, "1")])
def test_an_approver_computes_the_digest_of_the_request(qkms, tmp_path, monkeypatch, size, context):
    monkeypatch.chdir(tmp_path)
    sign = CryptoClient.sign
    digests = []

    def record(client, key, digest, **options):
        digests.append(digest.hex())
        return sign(client, key, digest, **options)

    monkeypatch.setattr(CryptoClient, "sign", record)
    key = qkms.key(f"ml_dsa_{size}")
    Path("app.tar").write_bytes(MESSAGE * 1000)
    qkms("sign", key, "--in", "app.tar", *(["--signature-context", context] if context else []))
    [block] = read_blocks("operate/approvals.md", "Check a file before it is signed")
    export, script = block.replace(" releases ", f" {key} ").replace("''", f"'{context}'").split("\n", 1)
    qkms(*export.split()[1:])
    assert subprocess.check_output(["sh", "-ec", script], text=True).split()[-1:] == digests
