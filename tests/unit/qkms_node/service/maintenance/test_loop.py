"""No bad ledger record may end a node: it would also end each leader that takes over."""

import asyncio
import typing
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from types import UnionType
from typing import Any

import msgspec
import pytest

from one_node.local_node import local_node
from qkms_client import AsyncClient
from qkms_node.ledger.access.records import GrantRecord, RoleRecord, TokenRecord
from qkms_node.ledger.certificates.records import CertificateRecord
from qkms_node.ledger.commands import AdvanceTime, encode_command
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State
from qkms_node.ledger.store.queues import Queue
from qkms_node.service.maintenance.loop import _mark

pytestmark = pytest.mark.node

HINTS = typing.get_type_hints(State) | {
    "keys": dict[str, KeyRecord],
    "roots": dict[int, RootRecord],
    "roles": dict[str, RoleRecord],
    "grants": dict[str, GrantRecord],
    "tokens": dict[str, TokenRecord],
    "certificates": dict[str, CertificateRecord],
}


def absurd(kind: Any) -> Any:
    """Returns a value of the type that no rule would accept."""
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin in (typing.Union, UnionType):
        return absurd(arguments[0])
    if origin is tuple:
        return (absurd(arguments[0]),) if arguments[-1] is ... else tuple(map(absurd, arguments))
    if origin is dict:
        return {absurd(arguments[0]): absurd(arguments[1])}
    if typing.get_origin(kind) is typing.Literal:
        return typing.get_args(kind)[-1]
    if issubclass(kind, Enum):
        return next(iter(kind))
    if issubclass(kind, tuple):
        return kind(*map(absurd, typing.get_type_hints(kind).values()))
    if issubclass(kind, msgspec.Struct):
        hints = typing.get_type_hints(kind)
        return kind(**{field: absurd(hints[field]) for field in kind.__struct_fields__})
    return {str: "\x00?/", bytes: b"\xff" * 1184, int: 2**62, float: 1e300, bool: True}[kind]


def tables() -> Iterator[tuple[str, Any, Any]]:
    """Yields the name, a bad key and a bad record of each table."""
    for name, _ in State().tables():
        key, value = typing.get_args(HINTS[name]) if len(typing.get_args(HINTS[name])) == 2 else (str, None)
        record = typing.get_args(HINTS[name])[-1] if value is None else value
        yield name, absurd(key), absurd(record)


async def test_a_node_survives_a_bad_record_of_every_kind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("qkms_node.service.maintenance.loop.PERIOD_S", 0.01)
    async with local_node(tmp_path) as node, AsyncClient(node.profile()) as kms:
        await kms.create_key("payments")
        sealed = await kms.encrypt("payments", b"attack at dawn")
        passes = 0
        maintenance = node.node._background.maintenance
        ordinary = maintenance._run_pass

        async def counted() -> str:
            nonlocal passes
            try:
                return await ordinary()
            finally:
                passes += 1

        maintenance._run_pass = counted
        for name, key, record in tables():
            with node.node.base.store.view() as state:
                getattr(state, name)[key] = record
            before = passes
            while passes < before + 2:
                await node.replica.propose(encode_command(AdvanceTime()), 10)
                await asyncio.sleep(0.01)
            assert not [task for task in node.node._tasks if task.done()], name
            with node.node.base.store.view() as state:
                table = getattr(state, name)
                if key in table and not isinstance(table, Queue):  # a queue drops its oldest record first
                    del table[key]
        assert (await kms.decrypt("payments", sealed)).plaintext == b"attack at dawn"


async def test_only_a_change_of_the_unconfirmed_versions_wakes_the_loop(tmp_path: Path) -> None:
    async with local_node(tmp_path) as node:
        needs_pass = node.node._background.maintenance._needs_pass
        state = State()
        before = _mark(state)
        state.unconfirmed["payments", 2] = 1
        assert needs_pass(-1, before, state)
        assert not needs_pass(-1, _mark(state), state)
