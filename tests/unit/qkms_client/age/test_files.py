"""Files in the age format: `age` decrypts what the SDK and `qkms` encrypted, and the other way round."""

import io
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs
from tests.unit.qkms_client.conftest import write_profile

from qkms_client import Client
from qkms_client import errors as e
from qkms_client.age import bech32
from qkms_client.age.payload import CHUNK
from qkms_client.age.plugin import parse_recipient, recipient
from qkms_client.cli.main import main
from qkms_client.testing import MemoryServer

SIZES = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK]


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as one:
        yield one


@pytest.fixture(scope="module")
def kms(server: MemoryServer) -> Iterator[Client]:
    with server.client("backups") as one:
        one.create_key("backups")
        yield one


def sealed(kms: Client, plain: bytes, **options: object) -> bytes:
    target = io.BytesIO()
    kms.seal_file("backups", io.BytesIO(plain), target, **options)
    return target.getvalue()


def opened(kms: Client, content: bytes, **options: object) -> bytes:
    target = io.BytesIO()
    kms.open_file(io.BytesIO(content), target, **options)
    return target.getvalue()


@pytest.mark.parametrize("size", SIZES)
def test_files_of_any_size_come_back(kms: Client, size: int) -> None:
    plain, parts = os.urandom(size), []
    content = sealed(kms, plain, done=parts.append)
    assert sum(parts) == size
    assert opened(kms, content) == plain
    assert plain[:64] not in content or size < 64


def test_truncated_reordered_and_altered_files_are_refused(kms: Client, tmp_path: Path) -> None:
    plain = os.urandom(2 * CHUNK + 10)
    content = sealed(kms, plain)
    start = len(content) - 10 - 2 * CHUNK - 3 * 16
    one, two = content[start : start + CHUNK + 16], content[start + CHUNK + 16 : start + 2 * (CHUNK + 16)]
    bad = [
        content[: start + 2 * (CHUNK + 16)],  # ends where a chunk ends
        content[:-1],
        content[: start - 3],
        content + b"x",
        content[:start] + two + one + content[start + 2 * (CHUNK + 16) :],
        content.replace(b"age-encryption.org/v1", b"age-encryption.org/v2"),
        content.replace(b"keys/backups", b"keys/backupz"),
        b"",
        b"-----BEGIN AGE ENCRYPTED FILE-----\n",
    ]
    for number, altered in enumerate(bad):
        (tmp_path / "altered.age").write_bytes(altered)
        target = tmp_path / "plain"
        with pytest.raises((e.FileRejected, e.KeyNotFound)):
            kms.open_file(tmp_path / "altered.age", target)
        assert list(tmp_path.iterdir()) == [tmp_path / "altered.age"], number


def test_a_context_is_needed_again(kms: Client) -> None:
    content = sealed(kms, b"plain", context={"tenant": "acme"})
    assert opened(kms, content, context={"tenant": "acme"}) == b"plain"
    with pytest.raises(e.CiphertextRejected):
        opened(kms, content)


@pytest.mark.skipif(shutil.which("age") is None, reason="needs age: make test-tools")
def test_age_and_the_sdk_decrypt_each_others_files(
    server: MemoryServer, kms: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    plugin = tmp_path / "bin" / "age-plugin-qkms"
    plugin.parent.mkdir()
    plugin.write_text(
        f"#!{sys.executable}\nimport sys\nfrom qkms_client.age.plugin import main\nsys.exit(main())\n"
    )
    plugin.chmod(0o755)
    profile = write_profile(server.profile("backups"), tmp_path / "profile.toml")
    environment = os.environ | {"PATH": f"{plugin.parent}:{os.environ['PATH']}", "QKMS_PROFILE": str(profile)}

    def age(*arguments: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(["age", *arguments], capture_output=True, env=environment, check=False)

    plain = os.urandom(CHUNK + 7)
    ours, theirs = tmp_path / "ours.age", tmp_path / "theirs.age"
    ours.write_bytes(sealed(kms, plain))
    done = age("-d", "-j", "qkms", str(ours))
    assert (done.stdout, done.returncode) == (plain, 0), done.stderr

    (tmp_path / "plain").write_bytes(plain)
    done = age("-r", recipient("backups"), "-o", str(theirs), str(tmp_path / "plain"))
    assert done.returncode == 0, done.stderr
    assert opened(kms, theirs.read_bytes()) == plain
    refused = age("-r", recipient("absent"), str(tmp_path / "plain"))
    assert refused.returncode != 0
    assert b"keys/absent" in refused.stderr

    # age starts plugins in another folder.
    monkeypatch.chdir(tmp_path)
    environment["QKMS_PROFILE"] = profile.name
    assert age("-d", "-j", "qkms", str(ours)).stdout == plain
    environment["QKMS_PROFILE"] = "absent.toml"
    refused = age("-d", "-j", "qkms", str(ours))
    assert refused.returncode != 0
    assert b"absent.toml: no such file" in refused.stderr, refused.stderr


def test_commands_encrypt_and_decrypt_files(server: MemoryServer, kms: Client, tmp_path: Path) -> None:
    profile = str(write_profile(server.profile("backups"), tmp_path / "profile.toml"))

    def run(*arguments: str, given: bytes = b"") -> tuple[int, bytes]:
        with capture_logs():  # of the node, which is in this process
            done = CliRunner().invoke(main, ["--profile", profile, *arguments], input=given)
        return done.exit_code, done.stdout_bytes

    (tmp_path / "dump.sql").write_bytes(b"plain")
    assert run("seal-file", "backups", str(tmp_path / "dump.sql")) == (0, b"")
    (tmp_path / "dump.sql").unlink()
    assert run("open-file", str(tmp_path / "dump.sql.age")) == (0, b"")
    assert (tmp_path / "dump.sql").read_bytes() == b"plain"
    code, content = run("seal-file", "backups", "-", given=b"piped")
    assert code == 0
    assert run("open-file", "-", given=content) == (0, b"piped")
    assert run("open-file", str(tmp_path / "dump.sql"))[0] == 2


@given(st.text("abcz.-0189", min_size=1, max_size=120), st.booleans())
def test_recipients_name_their_key(key, post_quantum):
    assert parse_recipient(recipient(key, post_quantum=post_quantum)) == (f"keys/{key}", post_quantum)


def test_bech32_matches_published_strings() -> None:
    # The identity and recipient in the documentation of age.
    prefix, data = bech32.decode("age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p")
    assert (prefix, len(data)) == ("age", 32)
    assert bech32.encode(prefix, data) == "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
    for wrong in (
        "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8q",
        "age1",
        "Age1ql",
        "no separator",
    ):
        with pytest.raises(ValueError, match=r"^its? "):
            bech32.decode(wrong)
