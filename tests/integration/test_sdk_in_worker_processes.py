"""Workers of uWSGI, uvicorn and Celery serve through a renewal, a node's restart, and the loss of that node."""

import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path

import httpx
import pytest

from qkms_client import Client, load_profile
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import world_of
from sdk_programs import worker_service
from sdk_rigs.profile_files import write_profile

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SERVICE = worker_service.__name__
UWSGI = "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])"


@contextmanager
def serving(server, profile):
    """Starts two workers. Yields a function that makes one request, and raises if it fails."""
    queue = profile.with_suffix(".queue")
    (queue / "outbox").mkdir(parents=True)
    sending = threading.Lock()
    support = Path(worker_service.__file__).parents[1]
    environment = os.environ | {"QKMS_PROFILE": str(profile), "QUEUE": str(queue), "PYTHONPATH": str(support)}
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        httpx.Client(timeout=patient(120), trust_env=False, headers={"Connection": "close"}) as http,
        worker_service.create_celery(queue) as celery,
    ):
        fd = listener.fileno()
        arguments = {
            "uwsgi": ["-c", UWSGI, f"--http-socket=fd://{fd}", "--workers=2", f"--module={SERVICE}:create_wsgi()"],
            "uvicorn": [
                *("-m", "uvicorn", f"--fd={fd}", "--workers=2", "--lifespan=off", "--no-access-log"),
                *("--timeout-worker-healthcheck=600", "--factory", f"{SERVICE}:create_asgi"),
            ],
            "celery": ["-m", SERVICE],
        }

        def request():
            if server == "celery":
                with sending:
                    result = celery.send_task("encrypt")
                    for message in (queue / "outbox").iterdir():
                        message.rename(queue / message.name)
                return result.get(timeout=patient(120), interval=0.05)
            return http.get(f"http://127.0.0.1:{listener.getsockname()[1]}").raise_for_status().text

        command = [sys.executable, *arguments[server]]
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.DEVNULL, pass_fds=[fd], start_new_session=True
        ) as process:
            try:
                yield request
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def wait_for_both_workers(request, expected=""):
    """Returns their process ids, once each has given a response that contains `expected`."""
    workers = set()

    def ask():
        with ThreadPoolExecutor(4) as pool:
            responses = list(pool.map(lambda _: request(), range(4)))
        workers.update(response.split()[0] for response in responses if expected in response)
        if len(workers) < 2:
            raise NotYet(str(responses))

    request()
    wait_for("both workers", ask, 120)
    return workers


def require_members(profile):
    if not profile.with_name(f"{profile.name}.members").exists():
        raise NotYet("no process has saved the members")


def test_workers_serve_through_a_renewal_a_restart_and_a_failover(tmp_path):
    layout = open_layout(tmp_path / "cluster", nodes=3)
    with Cluster(layout) as cluster, ExitStack() as stack:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.payments.create_key("data")
        whole = load_profile(layout.service_profile("payments"))
        single = replace(whole, endpoints={"node-1": whole.endpoints["node-1"]}, timeout_s=patient(60))
        # Like a worker that gets no request until its only node has stopped.
        idle = stack.enter_context(Client.from_profile(write_profile(single, tmp_path / "celery.toml")))
        services = {}
        for server in ("uwsgi", "uvicorn", "celery"):
            profile = write_profile(single, tmp_path / f"{server}.toml")
            request = stack.enter_context(serving(server, profile))
            services[request] = wait_for_both_workers(request)
            wait_for("the members", partial(require_members, profile), 60)

        def assert_same_workers_serve(expected=""):
            for request, workers in services.items():
                assert wait_for_both_workers(request, expected) == workers

        assert renew(whole)
        assert_same_workers_serve(sha256(whole.read_tls()[1]).hexdigest())
        cluster.member("node-1").kill()
        assert_same_workers_serve()
        assert idle.encrypt("data", b"").header.node_id != "node-1"
        cluster.start_members(["node-1"])
        cluster.member("node-2").kill()
        assert_same_workers_serve()
