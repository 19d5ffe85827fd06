"""Slows the syncs of three real nodes, and of three nodes of etcd, while each gets one write after another.

`python -m tests.support.consensus_rigs.slow_disks [SECONDS]` prints a table. It needs etcd and strace, and the
permission to trace processes. Each row has new clusters with default settings.
"""

import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from uuid import uuid4

import httpx

from qkms_chaos.bench.raft.etcd import Etcd
from qkms_client import QkmsError
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.world import world_of

TIMEOUT_S = 10
NODES = {"all nodes": slice(3), "both followers": slice(1, 3), "the leader": slice(1)}
ROWS = ((300, "all nodes"), (1000, "all nodes"), (600, "both followers"), (600, "the leader"))


@contextmanager
def run_qkms(folder):
    """Yields the process ids with the leader's first, a function that writes, and one that reads the term."""
    with Cluster(open_layout(folder, 3)) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            leader = world.observer.wait_leader()
            yield (
                [cluster.nodes[node].pid for node in (leader, *world.others(leader))],
                lambda: world.payments.create_key(f"key-{uuid4()}", timeout=TIMEOUT_S),
                lambda: world.observer.status(leader).term,
            )


@contextmanager
def run_etcd(folder):
    with (
        Etcd(folder, 300) as etcd,
        httpx.Client(base_url=etcd._leader, timeout=TIMEOUT_S, trust_env=False) as http,
    ):
        yield (
            [node.pid for node in sorted(etcd._nodes, key=lambda node: etcd._leader not in node.command)],
            lambda: http.post("/v3/kv/put", json={"key": "AQ==", "value": "AQ=="}).raise_for_status(),
            lambda: int(http.post("/v3/maintenance/status", json={}).json()["raftTerm"]),
        )


def measure(run, sync_ms, nodes, seconds):
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        pids, write, read_term = stack.enter_context(run(folder / "cluster"))
        term = read_term()
        delay = ("-e", "trace=fsync,fdatasync", "-e", f"inject=fsync,fdatasync:delay_enter={sync_ms}ms")
        for pid in pids[nodes]:
            command = ["strace", "-fqq", "-o", "/dev/null", *delay, "-p", str(pid)]
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        time.sleep(1)
        times = []
        failed = 0
        end = time.monotonic() + seconds
        while (begun := time.monotonic()) < end:
            try:
                write()
            except QkmsError, httpx.HTTPError:
                failed += 1
            times.append(time.monotonic() - begun)
        return f"{read_term() - term} | {failed} of {len(times)} | {median(times):.2f} s"


if __name__ == "__main__":
    seconds = float(sys.argv[1]) if sys.argv[1:] else 25
    print("| each sync takes | qkms: elections | failed | median | etcd: elections | failed | median |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for sync_ms, name in ROWS:
        cells = (measure(run, sync_ms, NODES[name], seconds) for run in (run_qkms, run_etcd))
        print(f"| {sync_ms:,} ms on {name} | {' | '.join(cells)} |", flush=True)
