"""The SDK and the installed programs wait for streams that pause."""

import base64
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from basics.pausing import PausingSink, PausingSource, feed_slowly
from one_node.data_loss import PASSPHRASE, LosableServer
from qkms_client.age.payload import CHUNK
from qkms_client.age.stanzas import Stanza
from qkms_client.cli.age_plugin import recipient
from qkms_client.testing.server import NODE_ID
from sdk_rigs.age_files import opened, sealed

pytestmark = [pytest.mark.node, pytest.mark.slow]

PLAIN = os.urandom(2 * CHUNK + 5)


@pytest.fixture
def run(profile, tmp_path):
    """Runs a program between two non-blocking pipes, and returns its output."""

    def run(line, data):
        program, *arguments = line.split()
        (stdin, feeder), (drain, stdout) = os.pipe(), os.pipe()
        os.set_blocking(stdin, False)
        os.set_blocking(stdout, False)
        command = [Path(sys.executable).with_name(program), *arguments]
        environment = os.environ | {"QKMS_PROFILE": str(profile)}
        with (
            os.fdopen(stdin),
            os.fdopen(drain, "rb") as output,
            ThreadPoolExecutor() as pool,
            subprocess.Popen(command, stdin=stdin, stdout=stdout, env=environment, cwd=tmp_path) as process,
        ):
            os.close(stdout)
            received = pool.submit(output.read)
            feed_slowly(feeder, data, lambda: process.poll() is not None)
            assert process.wait() == 0
            assert not os.get_blocking(stdin)
            return received.result()

    return run


@pytest.mark.parametrize("armor", [False, True])
def test_file_methods_wait(kms, armor):
    kms.seal_file("backups", PausingSource(PLAIN), first := PausingSink(), armor=armor)
    assert kms.inspect_file(PausingSource(first.content)).armored == armor
    kms.rewrap_file("backups", PausingSource(first.content), second := PausingSink())
    kms.open_file(PausingSource(second.content), plain := PausingSink())
    assert plain.content == PLAIN


async def test_async_file_methods_wait(server, kms):
    async with server.async_client("backups") as client:
        await client.seal_file("backups", PausingSource(PLAIN), file := PausingSink())
        await client.open_file(PausingSource(file.content), plain := PausingSink())
    assert plain.content == PLAIN


def test_backups_wait(server):
    with LosableServer() as node:
        with node.client("operator") as operator:
            ciphertext = operator.encrypt(operator.create_key("saved"), b"plain").ciphertext
            operator.save_backup((file := PausingSink()).write, passphrase=PASSPHRASE, argon2_memory_kib=65_536)
        node.lose_data()
        with node.client("operator") as operator:
            operator.restore_backup(PausingSource(file.content), NODE_ID, passphrase=PASSPHRASE)
            assert operator.decrypt("saved", ciphertext).plaintext == b"plain"


@pytest.mark.parametrize("source", ["-", "/dev/stdin"])
def test_seal_file_waits(kms, run, source):
    assert opened(kms, run(f"qkms encrypt-file backups {source} --out -", PLAIN)) == PLAIN


def test_open_file_waits(kms, run):
    assert run("qkms decrypt-file -", sealed(kms, PLAIN)) == PLAIN


@pytest.mark.parametrize("armor", [False, True])
def test_rewrap_file_waits_before_it_chooses_the_format(kms, run, armor):
    assert opened(kms, run("qkms rewrap-file backups - --out -", sealed(kms, PLAIN, armor=armor))) == PLAIN


def test_encrypt_waits(kms, run):
    assert kms.decrypt("backups", run("qkms encrypt backups", PLAIN[:999])).plaintext == PLAIN[:999]


def test_a_batch_waits(kms, run):
    lines = run("qkms encrypt backups --batch", b'{"text": "row"}\n' * 3).splitlines()
    ciphertexts = [base64.b64decode(json.loads(line)["ciphertext"]) for line in lines]
    assert [kms.decrypt("backups", each).plaintext for each in ciphertexts] == [b"row"] * 3


def test_the_plugin_waits(kms, run):
    stanzas = (
        Stanza(("add-recipient", recipient("backups")), b""),
        Stanza(("wrap-file-key",), bytes(16)),
        Stanza(("done",), b""),
        Stanza(("ok",), b""),
    )
    output = run("age-plugin-qkms --age-plugin=recipient-v1", b"".join(each.encoded() for each in stanzas))
    assert output.startswith(b"-> recipient-stanza 0 ")
