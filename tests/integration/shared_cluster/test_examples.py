"""The programs in examples/ do what they say, each as its own process."""

import os
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.fixture(autouse=True)
def folder(healthy: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QKMS_PROFILE", str(healthy.cluster.layout.service_profile("payments")))
    return tmp_path


def run(program: str, *arguments: str) -> str:
    command = [sys.executable, str(EXAMPLES / program), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(60))
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def running(program: str, *arguments: str, profile: Path | None = None) -> Iterator[subprocess.Popen[str]]:
    """A program that goes on; its output is read line by line."""
    command = [sys.executable, str(EXAMPLES / program), *arguments]
    environment = os.environ | ({"QKMS_PROFILE": str(profile)} if profile else {})
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        yield process
        process.kill()


def test_a_file_is_encrypted_and_decrypted(folder: Path) -> None:
    content = os.urandom((1 << 20) + 5)
    (folder / "a").write_bytes(content)
    run("encrypt_file.py", "encrypt", "example-files", "a", "b")
    run("encrypt_file.py", "decrypt", "example-files", "b", "c")
    assert (folder / "c").read_bytes() == content
    assert content[:100] not in (folder / "b").read_bytes()
    (folder / "d").write_bytes((folder / "b").read_bytes()[: -(5 + 16)])  # without the last chunk
    with pytest.raises(AssertionError, match="InvalidTag"):
        run("encrypt_file.py", "decrypt", "example-files", "d", "e")
    assert not (folder / "e").exists()


def test_a_web_service_keeps_notes_per_tenant() -> None:
    with running("web_service.py", "0") as service:
        port = service.stdout.readline().split()[-1]
        address = f"http://127.0.0.1:{port}/acme/1"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        assert opener.open(address, b"buy milk").read() == b"buy milk\n"
        assert opener.open(address).read() == b"buy milk\n"


def test_stored_data_follows_a_rotation(healthy: World, folder: Path) -> None:
    kms = healthy.payments
    kms.create_key("example-store")
    (folder / "store").mkdir()
    stored = folder / "store" / "a"
    stored.write_bytes(kms.encrypt("example-store", b"text").ciphertext)
    with running("react_to_rotations.py", "example-store", "store") as program:
        assert program.stdout.readline().startswith("0 files brought up to date")
        kms.rotate_key("example-store")
        assert program.stdout.readline() == "version 2: 1 files re-encrypted\n"
    opened = kms.decrypt("example-store", stored.read_bytes())
    assert (opened.plaintext, opened.version) == (b"text", 2)


def test_a_release_is_verified_without_the_cluster(folder: Path) -> None:
    (folder / "app.tar").write_text("a release")
    assert run("sign_release.py", "example-releases", "app.tar").startswith("signed 1 files with version 1")
    page = (EXAMPLES / "sign_release.py").read_text()
    check, verify = (line.strip() for line in page.splitlines()[3:5])
    assert subprocess.run(check.split(), capture_output=True).returncode == 0
    if shutil.which("openssl"):
        assert subprocess.run(verify.split(), capture_output=True).returncode == 0


def test_a_message_passes_between_two_services(healthy: World) -> None:
    receiver = healthy.cluster.layout.service_profile("ledger")
    with running("session.py", "receive", "0", "spiffe://qkms.dev/service/payments", profile=receiver) as waiting:
        port = waiting.stdout.readline().split()[-1]
        run("session.py", "send", port, "spiffe://qkms.dev/service/ledger", "transfer 12 EUR")
        assert waiting.stdout.readline() == "spiffe://qkms.dev/service/payments: transfer 12 EUR\n"
