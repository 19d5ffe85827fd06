"""Samples what each process holds, and keeps the samples in `samples.jsonl`."""

import json
import time
from pathlib import Path

import httpx

from qkms_chaos.bench.measure.machine import memory
from qkms_chaos.endurance.deployment import Deployment
from qkms_chaos.endurance.growth import KEY_NAMES, MEMORY, REQUESTS, Sample
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, wait_for

SCRAPE_S = 15.0
_METRICS = {
    "qkms_tasks": "tasks",
    "qkms_ledger_revision": "revision",
    'qkms_ledger_used{limit="max_requests"}': REQUESTS,
    'qkms_ledger_used{limit="max_keys"}': KEY_NAMES,
}


def take_samples(deployment: Deployment) -> dict[str, Sample]:
    """Returns a sample of each process. Raises ProcessDied, or WaitExpired if a node hangs."""
    samples = {process.name: _sample(deployment, process) for process in deployment.processes}
    with (deployment.layout.folder.parent / "samples.jsonl").open("a") as file:
        print(json.dumps({"time": round(time.time()), **samples}), file=file)
    return samples


def _sample(deployment: Deployment, process: Process) -> Sample:
    address = deployment.listeners.get(process.name, {}).get("metrics.listen")

    def read() -> Sample:
        try:
            return _read_proc(process.pid) | (_scrape(address) if address else {})
        except (OSError, KeyError, httpx.HTTPError) as error:  # the process is ending, or its listener is full
            raise NotYet(repr(error)) from None

    return wait_for(f"a sample of {process.name}", read, SCRAPE_S)


def _read_proc(pid: int) -> dict[str, float]:
    return {
        "descriptors": len(list(Path(f"/proc/{pid}/fd").iterdir())),
        "threads": len(list(Path(f"/proc/{pid}/task").iterdir())),
        MEMORY: memory(pid).resident_bytes >> 20,
    }


def _scrape(address: str) -> dict[str, float]:
    response = httpx.get(f"http://{address}/metrics", timeout=SCRAPE_S, trust_env=False).raise_for_status()
    values = dict(line.rsplit(" ", 1) for line in response.text.splitlines())
    return {name: float(values[metric]) for metric, name in _METRICS.items()}
