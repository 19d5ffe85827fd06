"""Commands store and print exactly their bytes, and keep secrets private, on every system.

These tests also run under the imitation of macOS and under Wine. The folders' names are not ASCII.
"""

import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from click.testing import CliRunner

from basics.eventually import until
from one_node.cluster_commands import server as server
from qkms import system
from qkms.fs.atomic import write_durably
from qkms.fs.permissions import describe_exposure
from qkms.pki.authority import Authority
from qkms_client import Client, load_profile
from qkms_client.cli.main import main
from qkms_client.errors import ProfileInvalid
from qkms_client.profile import reload_profile
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

BINARY = b"a\nb\r\nc\x1a" + bytes(range(256)) + b"\n"
"""In text mode, Windows would add carriage returns, and stop reading at 0x1A."""
TEXT = "Zürich 東京"
QKMS = [sys.executable, "-c", "from qkms.cli.entry_points import qkms; qkms()"]


@pytest.fixture(autouse=True)
def profile(server, tmp_path, monkeypatch):
    (tmp_path / TEXT).mkdir()
    monkeypatch.chdir(tmp_path / TEXT)
    path = write_profile(server.profile("operator"), tmp_path / "profile.toml")
    monkeypatch.setenv("QKMS_PROFILE", str(path))
    Path("plain").write_bytes(BINARY)
    return path


@pytest.fixture
def kms(server):
    with server.client("operator") as client:
        yield client


@pytest.fixture
def key(kms):
    name = f"key-{os.urandom(4).hex()}"
    kms.create_key(name)
    return name


def run(line):
    done = CliRunner().invoke(main, line.split())
    assert done.exit_code == 0, done.output
    return done.stdout


def start(*words, data=b""):
    """Runs `qkms` as a process, with pipes."""
    done = subprocess.run([*QKMS, *words], input=data, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def read_secret(name):
    assert describe_exposure(Path(name)) == ""
    return Path(name).read_bytes()


def test_a_pattern_is_not_replaced_with_the_names_of_files(kms):
    Path("users.py").touch()
    start("policy", "create", "users", "--allow", "crypto.encrypt", "--key", "users*")
    assert [list(rule.keys) for rule in kms.get_policy("users").rules] == [["users*"]]


def test_json_and_csv_in_a_pipe_are_utf8_with_line_feeds(kms):
    kms.create_key("labelled", labels={"city": TEXT})
    listed = start("keys", "list", "--prefix", "labelled", "--json")
    table = start("keys", "list", "--prefix", "labelled", "--csv")
    assert json.loads(listed.decode())[0]["labels"] == {"city": TEXT}
    assert TEXT in table.decode()
    assert b"\r" not in listed + table


def test_pipes_carry_binary_data(key):
    assert start("decrypt", key, data=start("encrypt", key, data=BINARY)) == BINARY


def test_encrypted_data_and_files(kms, key):
    run(f"encrypt {key} --in plain --out encrypted")
    run(f"rewrap {key} --in encrypted --out rewrapped")
    run(f"decrypt {key} --in rewrapped --out decrypted")
    assert read_secret("decrypted") == BINARY

    run(f"encrypt-file {key} plain")
    before = Path("plain.age").read_bytes()
    kms.rotate_key(key)
    run(f"rewrap-file {key} plain.age")
    assert read_secret("plain.age") != before
    run("decrypt-file plain.age --out opened")
    assert read_secret("opened") == BINARY
    assert not list(Path().glob(".qkms*"))


def test_a_batch(kms, key):
    Path("lines").write_bytes(b'{"plaintext": "YQpi"}\r\n' * 2)
    run(f"encrypt {key} --batch --in lines --out encrypted")
    run(f"decrypt {key} --batch --in encrypted --out decrypted")
    assert b"\r" not in read_secret("decrypted")
    assert [json.loads(line)["plaintext"] for line in read_secret("decrypted").splitlines()] == ["YQpi"] * 2


def test_generated_secrets_and_signatures(kms, key):
    run("random 1024 --out random")
    assert len(read_secret("random")) == 1024
    run(f"datakey {key} --plaintext-out data.key --ciphertext-out data.wrapped")
    assert read_secret("data.key") == kms.decrypt(key, read_secret("data.wrapped")).plaintext

    run("keys create agreeing --algorithm ML_KEM_768")
    run("encapsulate agreeing --secret-out sent --ciphertext-out capsule")
    run("decapsulate agreeing --in capsule --version 1 --out received")
    assert read_secret("sent") == read_secret("received")

    run("keys create signing --algorithm ML_DSA_65")
    run("sign signing --in plain --out signature")
    run("verify signing --in plain --signature signature --version 1")


def test_shares_a_backup_and_the_audit_log(key):
    Path("shares").mkdir()
    run("recovery init --shares 2 --threshold 2 --out-dir shares")
    shares = sorted(Path("shares").glob("recovery-*"))
    assert len(shares) == 2
    assert not any(b"\r" in read_secret(share) for share in shares)
    run("backup save saved")
    run(f"backup verify saved --share-file {shares[0]} --share-file {shares[1]}")
    run("audit export exported")
    run("audit verify exported")
    for file in [*Path().glob("saved*"), *Path("exported").iterdir()]:
        assert file.name == "saved" or b"\r" not in file.read_bytes()


def test_a_ca_and_its_certificates():
    Authority.create(Path("authority"), "example")
    read_secret("authority/ca.key")
    run("cert issue service shop --ca authority")
    read_secret("shop/shop.key")
    run("cert renew shop/shop.pem --ca authority")
    assert load_profile("shop/profile.toml").principal() == "spiffe://qkms.dev/service/shop"

    write_durably(Path("shared"), read_secret("authority/ca.passphrase"), 0o644)
    refused = CliRunner().invoke(main, "cert renew shop/shop.pem --ca authority --passphrase-file shared")
    assert "lets other users access it" in refused.stderr


def test_following_the_audit_log_ends_a_torn_line(key):
    Path("records").write_bytes(b'{"torn')
    command = [*QKMS, "audit", "query", "calls", "--follow", "--cursor", "cursor"]
    with Path("records").open("ab") as file, subprocess.Popen(command, stdout=file) as following:
        try:
            until(lambda: b"digest" in Path("cursor").read_bytes() if Path("cursor").exists() else False)
        finally:
            following.kill()
    torn, first, *_ = Path("records").read_bytes().split(b"\n")
    assert torn == b'{"torn'
    assert json.loads(first)["n"] == 1


def test_a_profile_that_is_edited_in_place_is_read_again(profile):
    loaded = load_profile(profile)
    with profile.open("r+b") as file:
        text = file.read()
        file.seek(0)
        file.write(b'site = "east"\n' + text)
    assert reload_profile(loaded).site == "east"


def test_a_key_with_windows_line_ends_in_a_folder_with_accents(server, key):
    known = server.profile("operator")
    lines = [f"endpoints = {{ node-1 = '{server.address}' }}"]
    for name in ("ca", "certificate", "private_key"):
        Path(name).write_bytes(getattr(known, name).read_bytes().replace(b"\n", b"\r\n"))
        lines.append(f"{name} = '{Path(name).absolute()}'")
    Path("own.toml").write_text("\n".join(lines).replace("node-1", *known.endpoints), encoding="utf-8")
    with Client.from_profile("own.toml") as client:
        assert client.get_key(key).primary_version == 1


@pytest.mark.parametrize("path", [r"C:\Users\ann\ca.pem", r"C:\new\tls", r"D:\tls\b.pem", r"\\host\share\ca"])
def test_backslashes_in_double_quotes_are_named_as_the_cause(path):
    Path("own.toml").write_text(f'# ca = "C:\\old"\nca = "{path}"\n')
    with pytest.raises(ProfileInvalid, match=r"own.toml: ca: in double quotes, .* single quotes"):
        load_profile("own.toml")


def test_a_locked_folder_keeps_others_out_and_gets_no_file():
    acquired = threading.Event()

    def wait():
        with system.locking_folder(Path(), wait=True) as is_held:
            assert is_held
            acquired.set()

    waiter = threading.Thread(target=wait)
    with system.locking_folder(Path(), wait=False) as first, system.locking_folder(Path(), wait=False) as second:
        assert first
        assert not second
        waiter.start()
        assert not acquired.wait(0.1)
    waiter.join()
    assert acquired.is_set()
    assert list(Path().iterdir()) == [Path("plain")]
