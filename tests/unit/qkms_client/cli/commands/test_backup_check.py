"""`qkms backup check` finds damage and forgery without a key."""

import base64
import hashlib
import json
import shutil
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from one_node.operator_commands import PASSPHRASE
from one_node.operator_commands import qkms as qkms
from one_node.operator_commands import server as server
from qkms.backups.signature import Signer, locate_signature, parse_signature, verify_content, verify_signer
from qkms.crypto.labels import BACKUP_SIGNATURE, lp
from qkms.errors import BackupRejected
from qkms.pki.development import DevelopmentPki, Identity
from qkms_client.cli.main import main
from qkms_client.cli.printing import failure
from qkms_node.pki import tls_files

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
def saved(qkms, tmp_path):
    qkms("keys", "create", "payments")
    qkms("recovery", "init")
    qkms("backup", "save", str(file := tmp_path / "keys.backup"))
    return file


@pytest.fixture
def run(qkms):
    return qkms


def sign(file, certificate, key):
    signer = Signer(certificate.read_bytes(), key.read_bytes())
    data = file.read_bytes()
    locate_signature(file).write_bytes(signer.sign(hashlib.sha256(data).digest(), len(data)))


def test_backups_to_both_kinds_of_key_are_checked(run, saved, tmp_path):
    piped = run("backup", "save", "-", "--passphrase-file", "-", "--signature", f"{tmp_path}/s", data=PASSPHRASE)
    (tmp_path / "piped.backup").write_bytes(piped.stdout_bytes)
    checked = run("backup", "check", f"{tmp_path}/piped.backup", "--signature", f"{tmp_path}/s").stdout
    assert "intact, signed by spiffe://" in checked
    assert "encrypted to a passphrase" in checked
    first, second = json.loads(run("backup", "check", str(tmp_path), "--json", code=failure.UNTRUSTED).stdout)
    assert (first["file"], first["intact"], first["info"]["key_count"]) == (str(saved), True, 1)
    assert "piped.backup.signature is missing" in second["problem"]
    assert "one by one" in run("backup", "check", str(tmp_path), "--signature", "s", code=failure.USAGE).stderr
    assert json.loads(run("status", "--json").stdout)["memory-1"]["backup"]["last_time"]


def test_a_signature_of_an_earlier_backup_is_replaced(run, saved):
    saved.unlink()
    run("backup", "save", str(saved))
    run("backup", "check", str(saved))


def test_a_node_that_cannot_sign_still_supplies_a_backup(run, saved, monkeypatch):
    def refuse(paths):
        raise tls_files.TlsFilesInvalid("node.key: cannot be read")

    saved.unlink()
    monkeypatch.setattr(tls_files, "read", refuse)
    assert "did not sign" in run("backup", "save", str(saved)).stderr
    assert (saved.exists(), locate_signature(saved).exists()) == (True, False)


def test_damage_is_found_anywhere(run, saved):
    data = saved.read_bytes()
    signature = locate_signature(saved).read_text()
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (0, 20, len(data) // 2, len(data) - 1)]
    for damaged in (*flipped, data[:-1], data + b"x", b""):
        saved.write_bytes(damaged)
        assert "FAILED" in run("backup", "check", str(saved), code=failure.UNTRUSTED).stdout
    saved.write_bytes(flipped[2])
    adapted = signature.replace(hashlib.sha256(data).hexdigest(), hashlib.sha256(flipped[2]).hexdigest())
    for text, problem in (
        (adapted, "does not verify"),
        (signature[:99], "is damaged"),
        ('{"format": 2}', "format"),
    ):
        locate_signature(saved).write_text(text)
        assert problem in run("backup", "check", str(saved), code=failure.UNTRUSTED).stdout


def test_only_a_node_under_the_ca_can_sign(run, saved, server, tmp_path):
    service = server.profile("payments")
    sign(saved, service.certificate, service.private_key)
    assert "not by the node 'memory-1'" in run("backup", "check", str(saved), code=failure.UNTRUSTED).stdout
    other = DevelopmentPki(tmp_path / "other").issue(Identity("node", "memory-1"))
    sign(saved, other.certificate, other.private_key)
    assert "not from this CA" in run("backup", "check", str(saved), code=failure.UNTRUSTED).stdout
    run("backup", "check", str(saved), "--ca", str(other.ca))
    assert "no valid certificate" in run("backup", "check", str(saved), "--ca", str(saved), code=2).stderr
    alone = CliRunner().invoke(main, ["backup", "check", str(saved)], env={"QKMS_PROFILE": "", "HOME": "/none"})
    assert (alone.exit_code, "signer not verified" in alone.stdout) == (0, True)
    assert "a forgery would pass" in alone.stderr


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
@pytest.mark.parametrize("kind", ["rsa:2048", "ed25519", "ec -pkeyopt ec_paramgen_curve:P-384"])
@pytest.mark.parametrize("issuer_is_ca", [True, False])
def test_certificates_of_a_company_ca_sign_through_an_intermediate(tmp_path, kind, issuer_is_ca):
    def openssl(line):
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)

    def issue(name, issuer, extensions):
        signed = f"-CA {issuer}.pem -CAkey {issuer}.key" if issuer else ""
        files = f"-keyout {name}.key -out {name}.pem"
        openssl(f"req -x509 -newkey {kind} -nodes -subj /CN={name} {files} {signed} {extensions}")
        return x509.load_pem_x509_certificate((tmp_path / f"{name}.pem").read_bytes())

    root = issue("root", "", "")
    uri = "spiffe://example/node/node-1"
    middle = issue("middle", "root", f"-addext basicConstraints=CA:{str(issuer_is_ca).upper()}")
    leaf = issue("node", "middle", f"-addext basicConstraints=CA:FALSE -addext subjectAltName=URI:{uri}")
    (tmp_path / "chain.pem").write_bytes(leaf.public_bytes(Encoding.PEM) + middle.public_bytes(Encoding.PEM))
    (file := tmp_path / "keys.backup").write_bytes(b"content")
    sign(file, tmp_path / "chain.pem", tmp_path / "node.key")
    text = locate_signature(file).read_bytes()
    now = datetime.now(UTC)
    with file.open("rb") as source:
        verify_content(source, signature := parse_signature(text))
    if not issuer_is_ca:
        with pytest.raises(BackupRejected, match="not from this CA"):
            verify_signer(signature, [root], "node-1", now)
        return
    assert verify_signer(signature, [root], "node-1", now) == uri
    with pytest.raises(BackupRejected, match="was not valid"):
        verify_signer(signature, [root], "node-1", now + timedelta(days=99))
    (tmp_path / "message").write_bytes(lp(BACKUP_SIGNATURE, hashlib.sha256(b"content").digest()))
    (tmp_path / "value").write_bytes(base64.b64decode(json.loads(text)["signature"]))
    scheme = {"rsa": "-digest sha256 -pkeyopt rsa_padding_mode:pss", "ed2": "", "ec ": "-digest sha256"}[kind[:3]]
    openssl(f"pkeyutl -verify -certin -inkey node.pem -rawin -in message -sigfile value {scheme}")
