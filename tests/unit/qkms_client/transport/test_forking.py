"""Clients keep working after a fork, as in servers with worker processes, and in another event loop."""

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from qkms.v1 import key_pb2
from qkms_client import AsyncClient
from qkms_client.transport.process.forking import ForkGuard
from sdk_programs import forking_program
from sdk_rigs.profile_files import write_profile
from sdk_rigs.scripted_nodes import ScriptedCluster, header

CHILDREN = 8
FORK_DURING_USE = """
import os, signal
from qkms.crypto.ciphertext import Cipher
from qkms_client.types.enums import Grade
from qkms_client.flows.crypto.lease_book import Lease, LeaseBook

book, lease = LeaseBook(), Lease("keys/cards", (), 1, Grade.PQC, Cipher(bytes(32)), 1, 60.0, 30.0)
book.add(lease)
book.use("keys/cards", (), 0, 0.0)
book._lock.acquire()  # as another thread does for each use
child = os.fork()
if not child:
    signal.alarm(60)
    book.use("keys/cards", (), 0, 0.0)
    os._exit(lease.encrypted)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.slow
async def test_a_client_works_in_threads_and_child_processes(cluster: ScriptedCluster, tmp_path: Path) -> None:
    got = key_pb2.GetKeyResponse(header=header(1), key=key_pb2.Key(name="keys/payments", primary_version=7))
    cluster.on_all("KeyService/GetKey", key_pb2.GetKeyRequest, lambda *_: got)
    path = write_profile(cluster.profile(), tmp_path / "profile.toml")
    program = await asyncio.create_subprocess_exec(
        sys.executable, forking_program.__file__, str(path), str(CHILDREN), stdout=asyncio.subprocess.PIPE
    )
    told, _ = await program.communicate()
    assert json.loads(told) == [[0] * CHILDREN, 7]


async def test_a_child_can_use_leases_and_reports_only_its_own_uses() -> None:
    program = await asyncio.create_subprocess_exec(
        sys.executable, "-c", FORK_DURING_USE, stdout=asyncio.subprocess.PIPE
    )
    told, _ = await program.communicate()
    assert told == b"1\n"


async def test_an_async_client_works_in_several_event_loops(cluster: ScriptedCluster) -> None:
    got = key_pb2.GetKeyResponse(header=header(1), key=key_pb2.Key(name="keys/payments", primary_version=7))
    cluster.on_all("KeyService/GetKey", key_pb2.GetKeyRequest, lambda *_: got)

    def run_twice() -> list[int]:
        kms = AsyncClient(cluster.profile())
        return [asyncio.run(kms.get_key("payments")).primary_version for _ in range(2)]

    assert await asyncio.to_thread(run_twice) == [7, 7]


def test_only_the_living_objects_are_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    hooks = {}
    called = []
    monkeypatch.setattr(os, "register_at_fork", hooks.update)

    class Owner(list):  # equal to the others, and without a hash
        def reset(self) -> None:
            called.append(id(self))

    guard = ForkGuard()
    owners = [Owner() for _ in range(3)]
    for position in range(3):
        guard.on_fork(owners[position].reset)
    del owners[1]
    hooks["after_in_child"]()
    assert called == list(map(id, owners))
