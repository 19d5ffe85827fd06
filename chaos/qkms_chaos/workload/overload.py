"""One service creates keys at three times the cluster's capacity, while other principals time their own calls.

They also call while the capacity is measured, because their commands take CPU time from the same machine.
A command is timed once it has imported the SDK: until then, it waits only for the cores of this machine.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from tempfile import TemporaryDirectory
from threading import Event

import grpc
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from qkms_chaos.checking.history import Op, Outcome, Recorder
from qkms_chaos.workload.surge import Surge, creating_keys, measure_capacity, offer
from qkms_client import QkmsError, load_profile
from qkms_dev.cluster.waits import NotYet, OnProgress
from qkms_dev.cluster.world import World
from qkms_node.telemetry.health import READY

FACTOR = 3
MIN_SHARE = 0.7
PROMPT_S = 2.0
PAUSE_S = 0.5
TIMEOUT_S = 60.0
USED_KEY = "in-use"
LEAKED_KEY = "leaked"
_KINDS = {"encrypt": "encrypt", "qkms keys disable": "disable", "enable_key": "enable"}
"""How the report classifies the calls. The others are reads."""
_QKMS = """
import time
from qkms.cli.entry_points import qkms
from qkms_client import Client
print(time.monotonic(), flush=True)
qkms()
"""


@dataclass(frozen=True)
class OverloadRun:
    """The capacity in keys per second, the overload, and the calls of the other principals."""

    capacity: float
    surge: Surge
    others: Sequence[Op]

    def find_longest(self) -> dict[str, float]:
        """Returns the longest time of each call of the other principals, in seconds."""
        longest: dict[str, float] = {}
        for op in self.others:
            longest[op.process] = max(longest.get(op.process, 0.0), (op.end or op.start) - op.start)
        return longest

    def breaches(self) -> list[str]:
        """Violations of the promise."""
        surge = self.surge
        found = [f"{op.process} failed: {op.reason}" for op in self.others if op.outcome is not Outcome.OK]
        found += [f"{name} took {took:.1f} s" for name, took in self.find_longest().items() if took > PROMPT_S]
        if surge.per_s <= MIN_SHARE * self.capacity:
            found.append(f"the rate fell from {self.capacity:.0f} to {surge.per_s:.0f} keys a second")
        if surge.unknown > surge.refused:
            found.append(f"{surge.unknown:,} calls have an unknown outcome, and {surge.refused:,} were refused")
        return found


async def overload(world: World, recorder: Recorder, seconds: float, on_progress: OnProgress) -> OverloadRun:
    """Measures the capacity, and then overloads the cluster for `seconds`."""
    for key in (USED_KEY, LEAKED_KEY):
        await asyncio.to_thread(world.ledger.create_key, key)
    profile = load_profile(world.cluster.layout.service_profile("payments"))
    stop = Event()
    with TemporaryDirectory(prefix="qkms-modules-") as cache:
        calls = _list_calls(world, cache)
        for call in calls.values():  # compiles the commands' modules, as their installation would
            await asyncio.to_thread(call)
        calling = asyncio.create_task(asyncio.to_thread(_call_in_turn, calls, recorder, stop))
        try:
            async with creating_keys(profile) as create:
                capacity = await measure_capacity(create, seconds / 3)
                on_progress(f"the cluster creates {capacity:.0f} keys a second; starting {FACTOR} times as many")
                surge = await offer(create, FACTOR * capacity, seconds)
        finally:
            stop.set()
            await calling
    return OverloadRun(capacity, surge, recorder.ops)


def _list_calls(world: World, cache: str) -> dict[str, Callable[[], object]]:
    layout = world.cluster.layout
    environment = os.environ | {"PYTHONPYCACHEPREFIX": cache, "PYTHONDONTWRITEBYTECODE": ""}

    def run(*arguments: str) -> float:
        """Runs `qkms`, and returns the time at which it had imported the SDK."""
        command = [sys.executable, "-c", _QKMS, "--profile", str(layout.profile), *arguments]
        # Linux shares the CPU between sessions, and the command should not have to share with the load generator.
        done = subprocess.run(
            command,
            env=environment,
            start_new_session=True,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=True,
            timeout=TIMEOUT_S,
        )
        return float(done.stdout.split()[0])

    return {
        "qkms status": partial(run, "status"),
        "encrypt": partial(world.ledger.encrypt, USED_KEY, b"text"),
        "qkms keys disable": partial(run, "keys", "disable", LEAKED_KEY),
        "enable_key": partial(world.operator.enable_key, LEAKED_KEY),
        "health checks": partial(_check_health, world),
    }


def _check_health(world: World) -> None:
    """Asks each node whether it is ready, on a new connection. Raises NotYet if one is not."""
    files = world.cluster.operator
    pems = [path.read_bytes() for path in (files.ca, files.private_key, files.certificate)]
    request = HealthCheckRequest(service=READY).SerializeToString()
    for node in world.nodes:
        with grpc.secure_channel(world.cluster.network.rpc(node), grpc.ssl_channel_credentials(*pems)) as channel:
            check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
            response = check(request, timeout=TIMEOUT_S)
        if HealthCheckResponse.FromString(response).status != HealthCheckResponse.SERVING:
            raise NotYet(f"{node} is not ready")


def _call_in_turn(calls: Mapping[str, Callable[[], object]], recorder: Recorder, stop: Event) -> None:
    """Records each call as that of a client with its name."""
    while not stop.is_set():
        for name, call in calls.items():
            begun = time.monotonic()
            problem = ""
            try:
                if isinstance(imported_at := call(), float):
                    begun = imported_at
            except (QkmsError, subprocess.SubprocessError, grpc.RpcError, NotYet) as error:
                problem = f"{type(error).__name__}: {error}"
            outcome = Outcome.REFUSED if problem else Outcome.OK
            recorder.add(Op(name, _KINDS.get(name, "get"), "", begun, time.monotonic(), outcome, {}, {}, problem))
            stop.wait(PAUSE_S)
