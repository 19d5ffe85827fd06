"""The follower of an audit chain names what it has missed, and refuses a foreign cursor."""

import asyncio
import json
from dataclasses import replace

import click
import pytest

from one_node.local_node import local_node
from qkms_client import AuditChain, Client
from qkms_client.cli.audit.following import Follower
from qkms_node.cli.archive_audit import run
from qkms_node.config.sections import AuditSection


@pytest.mark.node
async def test_records_that_left_before_they_were_read_are_named(tmp_path, capfd):
    def steer(node):
        with Client(node.profile()) as kms:
            kms.random_bytes(1)
            Follower(kms, AuditChain.CALLS, "node-1", tmp_path / "cursor").poll()
            for _ in range(40):
                kms.random_bytes(1)
            run(node.config, tmp_path / "archive", 0)
            Follower(kms, AuditChain.CALLS, "node-1", tmp_path / "cursor").poll()

    async with local_node(tmp_path, audit=AuditSection(rotate_bytes=4_096)) as node:
        await asyncio.to_thread(steer, node)
    out, errors = capfd.readouterr()
    numbers = [json.loads(line)["n"] for line in out.splitlines() if line.startswith('{"n"')]
    missing = sorted(set(range(1, numbers[-1])) - set(numbers))
    assert numbers == sorted(set(numbers))
    assert f"calls {missing[0]} to {missing[-1]} are missing" in errors


@pytest.mark.parametrize(
    "content",
    [
        *(b"", b"\xff", b"[" * 100_000, b"[]", b'{"chain":1}', b'{"chain":"mutations"}'),
        *(
            b'{"chain":"calls","positions":%s}' % positions
            for positions in (b"7", b'{"n":1}', b'{"n":{"number":"1"}}', b'{"n":{"number":-1}}', b'{"n":{"x":1}}')
        ),
    ],
    ids=len,
)
def test_another_file_is_refused_and_stays(tmp_path, content):
    (file := tmp_path / "cursor").write_bytes(content)
    with pytest.raises(click.UsageError, match="is not a cursor"):
        Follower(None, AuditChain.CALLS, None, file)
    assert file.read_bytes() == content


@pytest.mark.node
async def test_a_removed_member_and_a_deleted_open_file_disturb_nothing(tmp_path, capfd):
    def steer(node):
        with Client(node.profile()) as kms:
            follower = Follower(kms, AuditChain.CALLS, None, None)
            kms.random_bytes(1)
            follower.poll()
            follower._members.append("removed")
            kms.profile = replace(kms.profile, pin_endpoints=True)
            kms.random_bytes(1)
            next((node.config.node.data_dir / "audit").glob("calls-*")).unlink()
            for _ in range(3):
                follower.poll()

    async with local_node(tmp_path) as node:
        await asyncio.to_thread(steer, node)
    out, errors = capfd.readouterr()
    numbers = [json.loads(line)["n"] for line in out.splitlines() if line.startswith('{"n"')]
    assert (numbers, len(numbers) > 3) == (list(range(1, len(numbers) + 1)), True)
    assert errors.count("removed is no longer a member") == 1
