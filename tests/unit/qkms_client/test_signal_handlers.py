"""A signal handler or a finalizer may close or use the client, whatever it has interrupted."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest

from qkms_client import AuditChain
from qkms_client.errors import ClientClosed
from qkms_client.flows.crypto import lease_book
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

PROGRAM = Path(__file__).parents[2] / "support/sdk_programs/interrupted_program.py"
every_runtime = pytest.mark.parametrize("runtime", ["threads", "gevent"])


@pytest.fixture(scope="module")
def server():
    with MemoryServer(timeout_s=patient(15)) as running:
        with running.client("operator") as operator:
            operator.create_key("cards", allow_leases=True)
        yield running


@pytest.fixture
def run(server, tmp_path):
    with server.client("shop") as kms:
        profile = write_profile(kms.profile, tmp_path / "profile.toml")

    def count_interruptions(*arguments):
        done = subprocess.run([sys.executable, PROGRAM, profile, *arguments], capture_output=True, text=True)
        assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
        return int(done.stdout)

    return count_interruptions


@every_runtime
def test_close_at_every_line_of_a_leased_encryption(run, runtime):
    assert run("leased", runtime) > 10


@pytest.mark.parametrize(
    ("call", "runtime"),
    [("remote", "threads"), ("remote", "gevent"), ("watch", "threads"), ("closing", "threads")],
)
def test_close_at_every_line_of_other_calls(run, call, runtime):
    assert run(call, runtime) > 50


def test_calls_at_every_line_of_calls(run):
    assert run("calls") > 100


@every_runtime
def test_close_ends_a_wait(run, runtime):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        run("waiting", f"127.0.0.1:{refusing.getsockname()[1]}", runtime)


def test_close_does_not_wait_for_a_thread_that_waits_for_its_caller(run):
    run("held")


def test_a_finalizer_within_a_use_closes_and_reports_the_uses(server, monkeypatch):
    class Owner:
        def __del__(self):
            kms.close()

    def find_and_collect(*arguments):
        owners.clear()
        return find(*arguments)

    monkeypatch.setattr("qkms_client.sync.leasing.REPORT_S", patient(10))
    kms = server.client("finalized")
    owners = [Owner()]
    find = lease_book.LeaseBook._find
    cards = kms.leased_key("cards")
    for _ in range(3):
        cards.encrypt(b"x")
    monkeypatch.setattr(lease_book.LeaseBook, "_find", find_and_collect)
    with pytest.raises(ClientClosed):
        cards.encrypt(b"x")
    with server.client("auditor") as auditor:
        records = list(auditor.query_audit(AuditChain.CALLS, principal=kms.principal))
    assert sum(each.encrypted for each in records) == 3
