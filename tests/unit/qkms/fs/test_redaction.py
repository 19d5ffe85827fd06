"""A secret in the place of a file name is accepted or refused, but never repeated."""

import base64
import subprocess
import sys
import traceback
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from qkms.fs.paths import configured_path
from qkms.fs.redaction import redact
from qkms.pki.leaf import private_pem
from qkms.v1.policy_pb2 import RevokeTokenRequest
from qkms_client import Client, Profile, load_profile
from qkms_client.errors import ProfileInvalid
from qkms_client.testing import MemoryServer
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.waits import patient
from qkms_node.api.call import resource_of
from qkms_node.config import node
from qkms_qkd.http.tls import TlsFiles, TlsFilesError, client_context

pytestmark = pytest.mark.node

PEM = private_pem(ec.derive_private_key(3**150, ec.SECP256R1())).decode()
BODY = PEM.splitlines()[2]
SECRETS = {
    "PEM in base64": base64.b64encode(PEM.encode()).decode(),
    "body of PEM": "".join(PEM.splitlines()[1:-1]),
    "hex": bytes(range(32)).hex(),
    "token": "qkms." + "t" * 43,
    "URL": "http://user:hunter2@127.0.0.1:3128",
}
PROFILE = Profile({"node-1": "127.0.0.1:1"}, "ca.pem", "me.pem", "me.key")


@pytest.mark.parametrize(
    "convert", [str, str.encode, lambda text: text.replace("\n", "\\n"), lambda text: f"\ufeff# Zürich\n{text}"]
)
def test_profile_accepts_pem_text(convert):
    with MemoryServer(timeout_s=patient(15)) as server:
        files = server.profile("payments")
        texts = [pem.decode() for pem in files.read_tls()]
        profile = Profile(files.endpoints, *map(convert, texts), timeout_s=files.timeout_s)
        with Client(profile) as client:
            assert client.create_key("payments").primary_version == 1
    assert texts[2].splitlines()[2] not in repr(profile)
    with pytest.raises(ProfileInvalid, match="private_key: <PEM text> is not the key"):
        Client(replace(profile, private_key=PEM))


def test_pem_text_is_not_renewed():
    with pytest.raises(ProfileInvalid, match="cannot be renewed"):
        replace(PROFILE, private_key=PEM, renew=True)
    with pytest.raises(ProfileInvalid, match="cannot be renewed"):
        renew(replace(PROFILE, private_key=PEM))


@pytest.mark.parametrize("secret", SECRETS.values(), ids=SECRETS)
def test_errors_hide_misplaced_secret(secret, tmp_path, monkeypatch):
    monkeypatch.setenv("QKMS_PROFILE", secret)
    (tmp_path / "node.toml").write_text(f'seal.mode = "{secret}"')
    for misuse in (
        lambda: node.load(tmp_path / "node.toml"),
        lambda: client_context(TlsFiles(Path("ca.pem"), Path("me.pem"), Path(secret))),
        lambda: replace(PROFILE, private_key=secret),
        lambda: replace(PROFILE, private_key=secret.encode()),
        lambda: replace(PROFILE, proxy=secret),
        lambda: replace(PROFILE, endpoints={"node-1": secret}),
        lambda: configured_path(tmp_path, secret),
        load_profile,
    ):
        with pytest.raises((ProfileInvalid, ValueError, node.ConfigError, TlsFilesError)) as refused:
            misuse()
        assert secret[10:30] not in "".join(traceback.format_exception(refused.value))


@pytest.mark.parametrize(
    "name",
    [
        "/run/credentials/qkms-node@node-1.service/passphrase",
        "/etc/QKMS/PROD/PrivateKey2026",
        "secrets/payments-private-key-2026",
        "./" + "ab" * 16,
        "me@example.key",
    ],
)
def test_file_names_are_shown(name):
    assert redact(name) == name


def test_token_sent_as_its_name_stays_out_of_audit_log():
    name = "tokens/" + "ab" * 16
    assert resource_of(RevokeTokenRequest(name=name)) == name
    assert not resource_of(RevokeTokenRequest(name="tokens/" + SECRETS["token"]))


def test_existing_file_may_have_any_name(tmp_path):
    (tmp_path / SECRETS["hex"]).touch()
    assert configured_path(tmp_path, SECRETS["hex"]).exists()


@pytest.mark.parametrize("program", ["qkms", "qkms-node", "qkms-kme", "qkms-agent"])
@pytest.mark.parametrize("arguments", [[PEM], PEM.split()], ids=["quoted", "unquoted"])
def test_private_key_as_argument_is_refused(program, arguments):
    command = [Path(sys.executable).with_name(program), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, "name of its file" in done.stderr) == (2, True)
    assert BODY not in done.stdout + done.stderr
