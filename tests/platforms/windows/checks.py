"""What differs on Windows. `make test-windows` runs it under Wine."""

import os
import socket
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from qkms import system
from qkms.fs.atomic import replace_durably, stamp, write_durably
from qkms.fs.permissions import describe_exposure
from qkms.fs.secret_folders import create_secret_folder
from qkms.pki.authority import Authority
from qkms.tls.node_identity import NotListening, reach


def start(program, *words, **options):
    command = [sys.executable, "-c", f"from qkms.cli.entry_points import {program}; {program}()", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


@pytest.mark.parametrize("name", ["qkms-node", "qkms-kme", "qkms-agent", "qkms-chaos", "qkms dev"])
def test_what_is_not_supported_says_so_in_one_line(name):
    done = start(*name.replace("-", "_").split())
    assert done.returncode == 1
    assert done.stderr == f"{name} does not run on Windows; use WSL 2 or a Linux container\n"


def test_secrets_get_an_acl_of_their_own(tmp_path):
    write_durably(tmp_path / "key", b"secret")
    create_secret_folder(tmp_path / "new/folder")
    write_durably(tmp_path / "certificate", b"public", 0o644)
    assert describe_exposure(tmp_path / "key") == ""
    assert describe_exposure(tmp_path / "new/folder") == ""
    assert "its ACL lets other users access it (WD)" in describe_exposure(tmp_path / "certificate")


@pytest.mark.parametrize("mode", [0o600, 0o644])
def test_a_copy_gets_the_acl_of_its_original(tmp_path, mode):
    old, new = tmp_path / "old", tmp_path / "new"
    write_durably(old, b"", mode)
    with old.open("rb") as source, os.fdopen(system.create_file(new), "wb") as target:
        system.copy_access(old, source.fileno(), new, target.fileno())
    assert bool(describe_exposure(new)) == (mode == 0o644)


def test_a_change_is_noticed_although_the_time_of_creation_stays():
    """Wine reports the last change as the creation, so a real file cannot show this."""

    def edited_at(time_ns):
        return SimpleNamespace(stat=lambda: SimpleNamespace(st_ino=1, st_ctime_ns=1, st_mtime_ns=time_ns))

    assert stamp(edited_at(2)) != stamp(edited_at(3))


def test_a_replacement_waits_for_a_reader(tmp_path):
    (tmp_path / "file").write_bytes(b"old")
    with (tmp_path / "file").open("rb") as reader:
        threading.Timer(0.1, reader.close).start()
        replace_durably(tmp_path / "file", b"new")
    assert (tmp_path / "file").read_bytes() == b"new"


def test_the_device_nul_is_no_terminal():
    with Path(os.devnull).open("wb") as device:
        assert not system.is_terminal(device.fileno())


def test_a_refused_connection_says_why():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(NotListening, match="refused"):
            reach(f"127.0.0.1:{unused.getsockname()[1]}", 30, "")


def test_the_passphrase_of_a_ca_may_come_from_stdin(tmp_path):
    Authority.create(tmp_path / "authority", "example")
    passphrase = (tmp_path / "authority/ca.passphrase").read_text()
    (tmp_path / "authority/ca.passphrase").unlink()
    words = ("cert", "renew", "missing.pem", "--ca", "authority", "--passphrase-file", "-")
    assert "cannot be decrypted" in start("qkms", *words, cwd=tmp_path, input="wrong").stderr
    assert "missing.pem: No such file" in start("qkms", *words, cwd=tmp_path, input=passphrase).stderr
