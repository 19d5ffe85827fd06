"""What differs on macOS, under the imitation in this folder. `make test-macos` runs it."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import libsystem
import pytest

from basics.eventually import until
from one_node.cluster_commands import server as server
from qkms import system
from qkms.fs.atomic import write_durably
from qkms.fs.permissions import describe_exposure
from qkms.fs.secret_folders import create_secret_folder

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

UUID = "ABCDEFAB-CDEF-ABCD-EFAB-CDEF0000000C"
ANN_READS = f"user:{UUID}:ann:502:allow:read\n".encode()
NOBODY_WRITES = f"group:{UUID}:everyone:12:deny:write\n".encode()
STAFF_INHERITS = f"group:{UUID}:staff:20:allow,file_inherit:read\n".encode()


@pytest.fixture
def kms(server):
    with server.client("operator") as client:
        yield client


@pytest.fixture
def rewrap(kms, tmp_path):
    """Creates old.age under an old version of its key, and returns a function that rewraps it."""
    key = kms.create_key(f"key-{os.urandom(4).hex()}")
    (tmp_path / "old").write_bytes(b"content")
    kms.seal_file(key, tmp_path / "old", tmp_path / "old.age")
    kms.rotate_key(key)
    return lambda: kms.rewrap_file(key, tmp_path / "old.age")


def set_attribute(path, name, value):
    libsystem.setxattr(path, libsystem.ATTRIBUTE + name, value)


def list_processes(folder):
    """Asks ps, because /proc is hidden."""
    lines = subprocess.check_output(["ps", "-A", "-ww", "-o", "args="], text=True).splitlines()
    return [line for line in lines if str(folder) in line]


@pytest.mark.parametrize("entries", [ANN_READS + NOBODY_WRITES, b""], ids=["own entries", "no entries"])
def test_a_rewrap_keeps_the_acl_and_the_attributes_and_inherits_nothing(rewrap, tmp_path, entries):
    file = tmp_path / "old.age"
    before = file.read_bytes()
    libsystem.setxattr(file, libsystem.ACL, entries)
    libsystem.setxattr(tmp_path, libsystem.ACL, STAFF_INHERITS)
    attributes = {b"com.apple.metadata:_kMDItemUserTags": b"bplist\0\1", b"empty": b""}
    for name, value in attributes.items():
        set_attribute(file, name, value)
    set_attribute(file, b"com.apple.macl", b"set by the system")
    rewrap()
    assert file.read_bytes() != before
    assert libsystem.read_entries(file) == entries
    assert {name: libsystem.getxattr(file, libsystem.ATTRIBUTE + name) for name in attributes} == attributes


def test_a_rewrap_that_would_lose_an_attribute_changes_nothing(rewrap, tmp_path):
    before = (tmp_path / "old.age").read_bytes()
    set_attribute(tmp_path / "old.age", b"com.apple.rootless", b"")
    with pytest.raises(OSError, match=r"cannot keep its attribute com\.apple\.rootless.*old\.age"):
        rewrap()
    assert (tmp_path / "old.age").read_bytes() == before
    assert not list(tmp_path.glob(".qkms*"))


def test_a_secret_file_with_an_acl_for_others_is_exposed(tmp_path):
    write_durably(tmp_path / "passphrase", b"secret")
    libsystem.setxattr(tmp_path / "passphrase", libsystem.ACL, NOBODY_WRITES)
    assert describe_exposure(tmp_path / "passphrase") == ""
    libsystem.setxattr(tmp_path / "passphrase", libsystem.ACL, NOBODY_WRITES + ANN_READS)
    assert "other users access it (user ann)" in describe_exposure(tmp_path / "passphrase")


def test_only_public_files_inherit_their_folders_acl(tmp_path):
    libsystem.setxattr(tmp_path, libsystem.ACL, STAFF_INHERITS)
    write_durably(tmp_path / "key", b"secret")
    write_durably(tmp_path / "certificate", b"public", 0o644)
    create_secret_folder(tmp_path / "folder")
    assert libsystem.read_entries(tmp_path / "key") == b""
    assert libsystem.read_entries(tmp_path / "folder") == b""
    assert b"staff" in libsystem.read_entries(tmp_path / "certificate")


def test_a_node_may_open_more_than_256_files():
    system.raise_open_files_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 256


def test_the_demo_succeeds(tmp_path):
    command = [sys.executable, "-m", "qkms_chaos", "demo", "--page", tmp_path / "demo.html"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert "Every step succeeded." in done.stdout, done.stdout + done.stderr


def test_no_node_outlives_a_killed_qkms_dev(tmp_path):
    command = [Path(sys.executable).with_name("qkms"), "dev", "--nodes", "1", "--dir", tmp_path / "cluster"]
    log = tmp_path / "cluster/logs/node-1.log"
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as driver:
        try:
            until(lambda: log.exists() and "node.development_only" in log.read_text())
            assert any("qkms_node serve" in line for line in list_processes(tmp_path))
        finally:
            driver.kill()
        # Before its parent has waited for it, the driver's process id still exists.
        until(lambda: not list_processes(tmp_path))
