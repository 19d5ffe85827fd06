"""The SDK under gevent, in servers with worker processes, and with clients that are never closed.

The servers run the code of docs/develop/processes.md.
"""

import os
import re
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.node, pytest.mark.slow]

ROOT = Path(__file__).parents[3]
PAGE = (ROOT / "docs/develop/processes.md").read_text()
ASGI, WSGI, POLL = re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)

POLLING = f"""
from gevent import monkey
monkey.patch_all()
{POLL}
import os, subprocess
from qkms_client import Client

kms = Client.from_profile()
name = kms.create_key(f"polled-{{os.getpid()}}").name
with kms.watch_keys(name) as watch:
    print(poll(watch, 0.05))
    kms._shared.failed = None  # a fork is no failure of the node
    subprocess.run(["true"], check=True)
    kms.rotate_key(name)
    print(poll(watch, 600).name)
"""

TRACING = """
from gevent import monkey
monkey.patch_all()
import qkms_client, grpc

class Tracer(grpc.UnaryUnaryClientInterceptor):
    def intercept_unary_unary(self, continuation, details, request):
        return continuation(details, request)

plain = grpc.secure_channel
grpc.secure_channel = lambda *args, **options: grpc.intercept_channel(plain(*args, **options), Tracer())
"""

ANOTHER_LIBRARY = """
from gevent import monkey
monkey.patch_all()
import socket, subprocess, gevent
from qkms_client import Client
import grpc

silent = socket.create_server(("127.0.0.1", 0))
channel = grpc.insecure_channel(f"127.0.0.1:{silent.getsockname()[1]}", [("grpc.enable_http_proxy", 0)])

def call():
    try:
        channel.unary_unary("/Other/Method")(b"", timeout=0.5)
    except grpc.RpcError as error:
        return error.code().name

kms = Client.from_profile()
kms.get_key("cards")
calling = gevent.spawn(call)
gevent.sleep(0.05)
subprocess.run(["true"], check=True)
print(calling.get(), kms.encrypt("cards", b"x").version)
"""

DESCRIPTORS = """
from gevent import monkey
monkey.patch_all()
import os, subprocess, sys
from pathlib import Path
from qkms_client import Client

def pollers():
    return sorted(fd.name for fd in Path("/proc/self/fd").iterdir() if "eventpoll" in str(fd.resolve()))

def remember():
    global before
    before = pollers()

def execute(*args, plain=os.execvp):
    print(pollers() == before != [], flush=True)
    plain(*args)

kms = Client.from_profile()
kms.get_key("cards")
passed, withheld = os.pipe()
os.set_inheritable(withheld, True)
os.execvp = execute
check = f"import os; print([os.path.exists(f'/proc/self/fd/{{fd}}') for fd in {passed, withheld}])"
subprocess.run([sys.executable, "-c", check], pass_fds=[passed], preexec_fn=remember, check=True)
try:
    subprocess.run(["/no/such/program"], preexec_fn=remember)
except FileNotFoundError as error:
    print(error.filename)
"""

CHILD_EXITS = """
from gevent import monkey
monkey.patch_all()
import os, signal, sys
from qkms_client import Client

kms = Client.from_profile()
kms.get_key("cards")
if not (child := os.fork()):
    signal.alarm(60)
    sys.exit(kms.encrypt("cards", b"x").version)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""

FORK_WITH_ASYNCIO = """
import asyncio, os, signal
from qkms_client import AsyncClient

def use_in_child(client):
    if not (child := os.fork()):
        signal.alarm(60)
        try:
            print(asyncio.run(client.get_key("cards")).name, flush=True)
        except RuntimeError as error:
            print(error, flush=True)
        os._exit(0)
    os.waitpid(child, 0)

async def use_and_close():
    async with AsyncClient.from_profile() as client:
        await client.get_key("cards")

asyncio.run(use_and_close())
use_in_child(AsyncClient.from_profile())
kms = AsyncClient.from_profile()
asyncio.run(kms.get_key("cards"))
use_in_child(kms)
use_in_child(AsyncClient.from_profile())
"""

FORK_IN_FLIGHT = """
import os, signal, threading
from qkms_client import Client
from qkms_client.flows.crypto import encryption as flows
from qkms_client.transport.flow import Callback
from dataclasses import replace

begun, end, lease = threading.Event(), threading.Event(), flows.lease

def slow(*args):
    flows.lease = lease
    yield Callback(begun.set)
    yield Callback(end.wait)
    return (yield from lease(*args))

flows.lease = slow
cards = Client(replace(Client.from_profile().profile, timeout_s=3600)).leased_key("cards")
threading.Thread(target=cards.encrypt, args=(b"x",)).start()
begun.wait()
if not (child := os.fork()):
    signal.alarm(120)
    os._exit(cards.encrypt(b"x").version)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
end.set()
"""


@pytest.fixture(scope="module")
def kms():
    with MemoryServer(timeout_s=patient(15)) as server, server.client("shop") as client:
        client.create_key("cards", allow_leases=True)
        yield client


@pytest.fixture
def profile(kms, tmp_path, monkeypatch):
    path = write_profile(kms.profile, tmp_path / "profile.toml")
    monkeypatch.setenv("QKMS_PROFILE", str(path))
    return str(path)


def run(*arguments):
    """The lines that a Python program prints. It must exit by itself, without a traceback."""
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=patient(120))
    assert (done.returncode, re.findall("Traceback|Warning", done.stderr)) == (0, []), done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize("patch", ["early", "late", "init_gevent"])
def test_calls_yield_to_other_greenlets_and_can_be_interrupted(profile, patch):
    assert run(ROOT / "tests/support/sdk_programs/gevent_program.py", profile, patch)[-1] == "end"


@pytest.mark.parametrize("prelude", ["", TRACING], ids=["plain", "traced"])
def test_a_watch_under_gevent_survives_a_timeout_and_a_subprocess(profile, prelude):
    empty, name = run("-c", prelude + POLLING)
    assert (empty, name.startswith("keys/polled")) == ("None", True)


def test_gevent_starts_a_subprocess_during_the_call_of_another_library(profile):
    assert run("-c", ANOTHER_LIBRARY) == ["DEADLINE_EXCEEDED 1"]


def test_a_subprocess_keeps_the_poller_of_grpc_until_exec_and_inherits_only_what_was_passed(profile):
    assert run("-c", DESCRIPTORS) == ["True", "[True, False]", "True", "/no/such/program"]


def test_the_child_of_a_gevent_process_exits(profile):
    assert run("-W", "ignore::DeprecationWarning", "-c", CHILD_EXITS) == ["1"]


def test_a_child_is_told_that_its_parent_had_a_connected_async_client(profile):
    worked, *refusals = run("-W", "ignore::DeprecationWarning", "-c", FORK_WITH_ASYNCIO)
    assert worked == "keys/cards"
    assert ["forked while an AsyncClient was connected" in each for each in refusals] == [True, True]


def test_a_child_does_not_wait_for_a_lease_that_its_parent_is_fetching(profile):
    assert run("-W", "ignore::DeprecationWarning", "-c", FORK_IN_FLIGHT) == ["1"]


@pytest.mark.parametrize("count", [12, pytest.param(500, marks=pytest.mark.soak)])
def test_dropped_clients_leak_nothing(profile, count):
    found = run(
        "-W", "ignore:This process", ROOT / "tests/support/sdk_programs/dropping_program.py", profile, str(count)
    )
    assert found == ["parent ok", "child ok", "tasks 0", "asyncio ok", "loops ok"]


@contextmanager
def serving(folder, code, *options, in_worker=""):
    """Yields the URL of gunicorn with two workers, and then checks that it stops by itself."""
    (folder / "service.py").write_text(code)
    (folder / "gunicorn.conf.py").write_text(
        f"def post_worker_init(worker):\n    {in_worker}\n    worker.log.info('Worker ready')\n"
    )
    log = folder / "log"

    def both_are_ready():
        """One worker can answer all requests, and the other loses a SIGTERM that comes before its handlers."""
        assert server.poll() is None, log.read_text()
        if log.read_text().count("Worker ready") < 2:
            raise NotYet(log.read_text())

    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        command = [sys.executable, "-m", "gunicorn", f"--bind=fd://{listener.fileno()}", "--workers=2", *options]
        server = subprocess.Popen(
            [*command, "--no-control-socket", "--timeout=600", "--graceful-timeout=600", "service:app"],
            cwd=folder,
            pass_fds=[listener.fileno()],
            stderr=output,
            start_new_session=True,
        )
        try:
            wait_for("gunicorn's workers", both_are_ready, 60)
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            server.terminate()
            server.wait(patient(60))
        finally:
            if server.poll() is None:
                os.killpg(server.pid, signal.SIGKILL)
                server.wait()
    assert not re.search("Traceback|ERROR|SIG(?!TERM)", log.read_text()), log.read_text()


def assert_encrypts(kms, url):
    tenants = [f"tenant-{number % 12}" for number in range(24)]
    with httpx.Client(timeout=patient(60), trust_env=False) as http, ThreadPoolExecutor(8) as pool:
        responses = pool.map(lambda tenant: http.post(f"{url}/{tenant}", content=b"4111"), tenants)
        for tenant, response in zip(tenants, responses, strict=True):
            ciphertext = response.raise_for_status().content
            assert kms.decrypt("cards", ciphertext, context={"tenant": tenant}).plaintext == b"4111"


@pytest.mark.parametrize("preload", [(), ("--preload",)], ids=["plain", "preload"])
@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_the_wsgi_example_runs_in_gunicorn(kms, profile, tmp_path, worker, preload):
    # Each worker also reads a watch, which must neither freeze it nor keep it from stopping.
    watch = (
        "import service, threading; "
        "threading.Thread(target=list, args=(service.kms.watch_keys(),), daemon=True).start()"
    )
    with serving(tmp_path, WSGI, f"--worker-class={worker}", *preload, in_worker=watch) as url:
        assert_encrypts(kms, url)


def test_the_asgi_example_runs_in_forked_workers(kms, profile, tmp_path):
    with serving(tmp_path, ASGI, "--worker-class=uvicorn.workers.UvicornWorker", "--preload") as url:
        assert_encrypts(kms, url)
