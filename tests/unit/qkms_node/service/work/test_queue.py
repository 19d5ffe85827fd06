"""The queue for slow work: fairness, budgets, wiped keys and worker processes."""

import asyncio
import os
import secrets
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from basics.eventually import eventually, until
from qkms_node.errors import QkmsError
from qkms_node.keys.algorithms import ALGORITHMS, MACS, SIGNATURES
from qkms_node.keys.errors import MaterialRejected, SecretWiped
from qkms_node.keys.hierarchy.importing import decode_material
from qkms_node.keys.schemes.scheme import SignatureOptions
from qkms_node.service.work.fair_queue import BUDGETS_IN_TOTAL, FairQueue
from qkms_node.service.work.messages import decode_result
from qkms_node.service.work.queue import LONG_BUDGET_MS, SHORT_BUDGET_MS, WorkQueue, usable_cores

SLH_DSA = SIGNATURES["SLH_DSA_SHA2_128F"]
ED25519 = SIGNATURES["ED25519"]


class Gate:
    """A job that runs until the test ends it."""

    def __init__(self):
        self.entered, self.opened = threading.Event(), threading.Event()

    def __call__(self, *_):
        self.entered.set()
        self.opened.wait(60)

    async def reached(self):
        assert await asyncio.to_thread(self.entered.wait, 60)


@pytest.fixture
async def work() -> AsyncIterator[WorkQueue]:
    queue = WorkQueue(cores=1)
    yield queue
    queue.close()


@pytest.fixture
def gate():
    made = Gate()
    yield made
    made.opened.set()


def workers(parent=None):
    tasks = Path(f"/proc/{parent or os.getpid()}/task").glob("*/children")
    children = [int(pid) for task in tasks for pid in task.read_text().split()]
    return [pid for pid in children if "service.work.process" in proc(pid, "cmdline")]


def proc(pid, name):
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return ""


def ended(pid):
    until(lambda: proc(pid, "stat").rpartition(") ")[2][:1] in ("", "Z"))


def sign_slowly(work, material):
    return work.compute("alice", SLH_DSA.cost_ms("sign"), SLH_DSA.sign, material, b"text", SignatureOptions())


async def code_of(future):
    with pytest.raises(QkmsError) as failed:
        await future
    assert failed.value.retry_after_s
    return failed.value.code


async def test_cheap_work_runs_inline_and_other_work_at_a_lower_priority(work):
    assert work.compute("alice", ED25519.cost_ms("sign"), threading.get_ident) == threading.get_ident()
    own = os.nice(0)
    assert await work.compute("alice", 5, os.nice, 0) > own or own == 19
    assert os.nice(0) == own


async def test_principals_get_equal_shares_of_cost(work, gate):
    order = []
    jobs = [work.compute("first", 1, gate)]
    await gate.reached()
    jobs += [work.compute("flood", 10, order.append, "flood") for _ in range(100)]
    jobs += [work.compute("alice", 1, order.append, "alice") for _ in range(30)]
    gate.opened.set()
    await asyncio.gather(*jobs)
    assert order[:33].count("alice") == 30
    assert order[:14].count("flood") == 2


async def test_budget_refuses_only_its_principal_and_cancelling_refunds_it(work, gate):
    ran = []
    running = work.compute("first", 1, gate)
    await gate.reached()
    queued = [work.compute("flood", 50, ran.append, "flood") for _ in range(int(SHORT_BUDGET_MS / 50))]
    with pytest.raises(QkmsError) as refused:
        work.compute("flood", 50, ran.append, "flood")
    assert (refused.value.code, refused.value.retry_after_s) == ("RESOURCE_EXHAUSTED", 1)
    assert work.use().lanes[0].refused == 1
    other = work.compute("alice", 50, ran.append, "alice")
    for job in queued:
        job.cancel()
    await asyncio.sleep(0)
    again = work.compute("flood", 50, ran.append, "again")
    gate.opened.set()
    await asyncio.gather(running, other, again)
    assert sorted(ran) == ["again", "alice"]
    assert work.use().lanes[0].queued_s == 0


def test_total_budget_still_admits_a_first_job():
    queue = FairQueue(budget=10, share=1)
    assert all(queue.add(f"flood-{n}", n, 10) for n in range(BUDGETS_IN_TOTAL))
    assert queue.add("alice", "first", 1)
    assert not queue.add("alice", "second", 1)


@given(st.lists(st.tuples(st.sampled_from(["add", "add", "take", "finish", "drop"]), st.sampled_from("abc"))))
def test_fair_queue_loses_no_job_and_keeps_the_share(steps):
    queue = FairQueue(budget=1_000, share=2)
    waiting = []
    running = []
    for number, (step, principal) in enumerate(steps):
        if step == "add":
            assert queue.add(principal, (principal, number), 1 + number % 3)
            waiting.append((principal, number))
        elif step == "take":
            free = [job for job in waiting if sum(owner == job[0] for owner, _ in running) < 2]
            job = queue.take()
            assert job in free if free else job is None
            if job:
                waiting.remove(job)
                running.append(job)
        elif step == "finish" and running:
            queue.finish(running[0][0], running.pop(0))
        elif step == "drop" and waiting:
            queue.drop(waiting[-1][0], waiting.pop())
        assert sorted(queue) == sorted(waiting + running)


async def test_long_jobs_of_one_principal_leave_room_for_everything_else(work, gate):
    flood = [work.compute("flood", 1_000, gate) for _ in range(int(LONG_BUDGET_MS / 1_000))]
    flood += [work.read("flood", gate) for _ in range(10)]
    with pytest.raises(QkmsError, match="key_generation is full for flood"):
        work.compute("flood", 1_000, gate)
    served = [work.compute("alice", 1_000, int), work.compute("flood", 5, int), work.read("alice", int)]
    assert await asyncio.gather(*served) == [0, 0, 0]
    assert not any(job.done() for job in flood)
    gate.opened.set()
    await asyncio.gather(*flood)


async def test_key_wiped_before_or_during_a_job_gives_no_result(work, gate):
    material = ED25519.draw(secrets.token_bytes)
    running = work.compute("alice", 1, gate, material)
    waiting = work.compute("alice", 1, ED25519.sign, material, b"text", SignatureOptions())
    await gate.reached()
    material.wipe()
    gate.opened.set()
    assert [await code_of(running), await code_of(waiting)] == ["ROOT_NOT_READY"] * 2


@pytest.mark.parametrize("algorithm", ["ED25519", "ECDSA_P256_SHA256", "ML_DSA_44", "HMAC_SHA256"])
def test_loaded_key_ends_with_its_material(algorithm):
    scheme = ALGORITHMS[algorithm]
    material = scheme.draw(secrets.token_bytes)

    def use():
        return scheme.mac(material, b"") if algorithm in MACS else scheme.sign(material, b"", SignatureOptions())

    use()
    loaded = material._loaded
    use()
    assert material._loaded is loaded is not None
    material.wipe()
    with pytest.raises(SecretWiped):
        use()


async def test_worker_process_signs_is_reused_and_is_replaced(work, monkeypatch):
    monkeypatch.setenv("QKMS_PIN", "1234")
    material = SLH_DSA.draw(secrets.token_bytes)
    others = set(workers())
    for _ in range(2):
        signature = await sign_slowly(work, material)
        assert SLH_DSA.verify(SLH_DSA.public_key(material), b"text", signature, SignatureOptions())
    [pid] = set(workers()) - others
    assert os.getpriority(os.PRIO_PROCESS, pid) > os.nice(0) or os.nice(0) == 19
    assert "QKMS_PIN" not in proc(pid, "environ")
    os.kill(pid, signal.SIGKILL)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222
    assert await sign_slowly(work, material)
    assert work.use().processes_started == 2


async def test_worker_process_returns_secrets_and_errors(work):
    made = await work.compute("alice", 1, decode_material, "AES_256_GCM", bytes(range(32)), secrets.token_bytes)
    assert made.reveal() == bytes(range(32))
    with pytest.raises(MaterialRejected, match="has 1 bytes"):
        await work.compute("alice", 1, decode_material, "AES_256_GCM", b"x", secrets.token_bytes)


@pytest.mark.parametrize(("end", "code"), [("crash", "RESOURCE_EXHAUSTED"), ("seal", "SEALED")])
async def test_busy_worker_process_that_crashes_or_is_sealed(work, end, code):
    material = SLH_DSA.draw(secrets.token_bytes)
    others = set(workers())
    await sign_slowly(work, material)
    [pid] = set(workers()) - others
    os.kill(pid, signal.SIGSTOP)
    running, waiting = sign_slowly(work, material), sign_slowly(work, material)
    await eventually(lambda: asyncio.sleep(0, work._processes._busy))
    if end == "seal":
        work.wipe()
        assert await code_of(waiting) == code
    else:
        os.kill(pid, signal.SIGKILL)
        assert await waiting
    assert await code_of(running) == code
    ended(pid)
    assert await sign_slowly(work, material)


def test_worker_process_ends_with_a_killed_node():
    program = (
        "import os, sys; from qkms_node.service.work.process import WorkerProcesses as W; w = W();"
        "print(w.call(os.getpid, (), lambda: True), flush=True); sys.stdin.read()"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
        pid = int(node.stdout.readline())
        node.kill()
    ended(pid)


def test_cores_follow_the_container_quota(tmp_path):
    quota = tmp_path / "cpu.max"
    quota.write_text("50000 100000\n")
    assert usable_cores(quota) == 1
    quota.write_text("max 100000\n")
    assert usable_cores(quota) == len(os.sched_getaffinity(0))


@pytest.mark.parametrize("tag", ["function", "secret", "error"])
def test_a_worker_cannot_make_the_node_call_anything(tag, tmp_path):
    made = tmp_path / "made"
    message = msgspec.msgpack.encode([(tag, "os:mkdir" if tag == "function" else ("os", "mkdir", str(made)))])
    [value] = decode_result(message)
    assert not callable(value)
    assert not made.exists()
